package script

import (
	"fmt"
	"sync/atomic"
	"time"

	lua "github.com/yuin/gopher-lua"
)

// What a script is charged for an allocation, in bytes. The figures approximate gopher-lua's structures.
const (
	tableCost   = 384
	slotCost    = 48  // an element of a table's array, or a string's header
	entryCost   = 320 // an entry of a table's hash part, which is kept in two maps and a slice
	closureCost = 128
	upvalueCost = 64
)

type allowance struct {
	instructions int
	bytes        int
	time         time.Duration
}

// meter enforces the limits of a run. It is a context.Context because gopher-lua has no other hook: the interpreter calls
// Done before each instruction.
type meter struct {
	limit        allowance
	instructions int
	allocated    int
	started      time.Time
	timer        *time.Timer
	// interrupted asks the script's goroutine to check killed and the clock.
	interrupted atomic.Bool
	killed      atomic.Bool
	aborted     error
}

func (m *meter) startMeter() {
	m.instructions, m.allocated, m.aborted = 0, 0, nil
	m.killed.Store(false)
	m.started = time.Now()
	m.timer.Reset(m.limit.time)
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

// work counts n instructions. A library function calls it in every loop whose length the script controls.
func (m *meter) work(n int) {
	m.instructions += n
	if m.instructions > m.limit.instructions || m.interrupted.Load() {
		m.check()
	}
}

func (m *meter) check() {
	m.interrupted.Store(false)
	switch {
	case m.killed.Load():
		m.abort(ErrKilled)
	case m.instructions > m.limit.instructions:
		m.abort(fmt.Errorf("%w of %d instructions", ErrLimit, m.limit.instructions))
	case time.Since(m.started) >= m.limit.time: // Otherwise the timer was that of the previous run.
		m.abort(fmt.Errorf("%w of %v", ErrLimit, m.limit.time))
	}
}

// charge counts n bytes that are about to be allocated.
func (m *meter) charge(n int) {
	if n > m.limit.bytes-m.allocated {
		m.abort(fmt.Errorf("%w of %d MiB of allocated memory", ErrLimit, m.limit.bytes>>20))
	}
	m.allocated += n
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

// buffer builds a string and charges for its growth.
type buffer struct {
	meter *meter
	bytes []byte
}

func (b *buffer) reserve(n int) {
	if n > cap(b.bytes)-len(b.bytes) {
		size := max(len(b.bytes)+n, 2*cap(b.bytes), 32)
		b.meter.charge(size)
		b.bytes = append(make([]byte, 0, size), b.bytes...)
	}
}

func (b *buffer) add(s string) {
	b.reserve(len(s))
	b.bytes = append(b.bytes, s...)
}

func (b *buffer) addByte(c byte) {
	b.reserve(1)
	b.bytes = append(b.bytes, c)
}

// Write implements io.Writer.
func (b *buffer) Write(p []byte) (int, error) {
	b.add(asString(p))
	return len(p), nil
}

// WriteByte implements io.ByteWriter.
func (b *buffer) WriteByte(c byte) error {
	b.addByte(c)
	return nil
}

func (b *buffer) value() lua.LValue { return lua.LString(asString(b.bytes)) }
