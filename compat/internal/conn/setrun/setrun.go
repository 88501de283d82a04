// Package setrun merges consecutive pipelined SETs into one command, kv.SetEach.
package setrun

import (
	"sync"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

const (
	// setsMax keeps a run far below the work of one apply step.
	setsMax = 128
	// valueBytesMax is the size above which the cost of a command no longer matters.
	valueBytesMax = 4 << 10
)

var name = []byte(kv.SetEach)

// Accepts reports whether a SET has no options, and no size for which the engine would refuse the
// whole run.
func Accepts(set [][]byte) bool {
	return len(set) == 3 && len(set[1]) <= limits.KeyBytesMax && len(set[2]) <= valueBytesMax
}

// Run holds copies of the keys and values of SETs in one database.
type Run struct {
	call  proto.Call
	arena []byte
}

var runs = sync.Pool{New: func() any { return new(Run) }}

// New returns an empty run.
func New(db uint8) *Run {
	r := runs.Get().(*Run)
	r.call, r.arena = proto.Call{DB: db, Args: append(r.call.Args[:0], name)}, r.arena[:0]
	return r
}

// Takes reports whether the run can take another SET in a database.
func (r *Run) Takes(db uint8) bool { return db == r.call.DB && len(r.call.Args) < 2*setsMax }

// Add adds a SET that Accepts has accepted.
func (r *Run) Add(set [][]byte) {
	for _, arg := range set[1:] {
		r.arena = append(r.arena, arg...)
		r.call.Args = append(r.call.Args, r.arena[len(r.arena)-len(arg):])
	}
}

// End returns the encoded command. The run must not be used afterwards.
func (r *Run) End() []byte {
	defer runs.Put(r)
	return r.call.AppendTo(make([]byte, 0, len(r.arena)+3*len(r.call.Args)+8))
}

// Format writes the replies to a run of n SETs.
func Format(w *resp.Buffer, n int, r *proto.Result, err error) {
	var refused [setsMax]errs.Code
	if err == nil && r.Code == errs.OK && !readSkipped(r.Stream, refused[:n]) {
		err = errs.Of(errs.OutcomeUnknown)
	}
	for _, code := range refused[:n] {
		if code != errs.OK {
			w.Error(render.CodeText(code))
		} else {
			render.Outcome(w, render.OK, r, err)
		}
	}
}

// FormatOne is Format for a run of one SET.
func FormatOne(w *resp.Buffer, r *proto.Result, _ *proto.Answer) { Format(w, 1, r, nil) }

// readSkipped sets the errors of the SETs that kv.SetEach has skipped, and reports whether its reply is valid.
func readSkipped(result *proto.StreamResult, refused []errs.Code) bool {
	if result == nil {
		return false
	}
	r := codec.Reader{Rest: result.Value}
	reply, count := kv.ReadHead(&r)
	for range count {
		item, _ := kv.ReadHead(&r)
		position, code := item.Int, errs.Moved
		if position < 0 {
			position, code = ^position, errs.WrongType
		}
		if position >= int64(len(refused)) {
			return false
		}
		refused[position] = code
	}
	return reply.Type == kv.TypeArray && r.Err() == nil
}
