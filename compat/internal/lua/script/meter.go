package script

import (
	"fmt"
	"sync/atomic"
	"time"

	lua "github.com/yuin/gopher-lua"
)

// The work that a script is charged, in units of one simple instruction. BenchmarkEndlessLoop shows how well they match time.
const (
	libraryCallWork = 3
	commandWork     = 24
	tableWork       = 4  // a new table, besides its memory
	entryWork       = 12 // a new key, besides its memory
	errorWork       = 400
	numberTextWork  = 8 // formatting or parsing a number

	// Bytes per unit.
	allocateRate = 32
	compareRate  = 128 // also hashing a table key
	scanRate     = 8   // a loop over bytes, a search, SHA-1
)

type allowance struct {
	work, memory, reply int
}

// meter bounds the work of a run. It is a context.Context because gopher-lua has no other hook: the interpreter calls Done
// before each instruction.
type meter struct {
	limit   allowance
	spent   int
	started time.Time
	killed  atomic.Bool
	aborted error
}

// Done counts an instruction. It aborts the run itself, so the channel is always nil.
func (m *meter) Done() <-chan struct{} {
	m.work(1)
	return nil
}

// Deadline implements context.Context.
func (*meter) Deadline() (time.Time, bool) { return time.Time{}, false }

// Err implements context.Context.
func (*meter) Err() error { return nil }

// Value implements context.Context.
func (*meter) Value(any) any { return nil }

// work counts n units. A library function calls it in every loop whose length the script controls.
func (m *meter) work(n int) {
	m.spent += n
	if m.spent > m.limit.work || m.killed.Load() {
		m.check()
	}
}

// check aborts a run that is killed or out of work. A loop around assembly calls it directly: its prologue is where the
// runtime can preempt that loop.
//
//go:noinline
func (m *meter) check() {
	switch {
	case m.killed.Load():
		m.abort(ErrKilled)
	case m.spent > m.limit.work:
		m.abort(fmt.Errorf("%w of %d units of work (instructions, commands and bytes processed)", ErrLimit, m.limit.work))
	}
}

// abort ends the run. It does not return.
func (m *meter) abort(err error) {
	m.aborted = err
	unwind(lua.LNil)
}

// unwind panics to the nearest protect. gopher-lua would fill an empty StackTrace with a line for every tail call made.
func unwind(value lua.LValue) {
	panic(&lua.ApiError{Type: lua.ApiErrorRun, Object: value, StackTrace: "omitted"})
}
