// Package setrun merges consecutive pipelined SETs into one MSET.
package setrun

import (
	"sync"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/limits"
)

const (
	// setsMax keeps the MSET far below the work of one apply step.
	setsMax = 128
	// valueBytesMax is the size above which the cost of a command no longer matters.
	valueBytesMax = 4 << 10
)

var mset = []byte("mset")

// Accepts reports whether a SET has no options, and no size for which the engine would refuse the
// whole MSET.
func Accepts(set [][]byte) bool {
	return len(set) == 3 && len(set[1]) <= limits.KeyBytesMax && len(set[2]) <= valueBytesMax
}

// Run holds copies of the keys and values of SETs in one database.
type Run struct {
	call  engine.Call
	arena []byte
}

var runs = sync.Pool{New: func() any { return new(Run) }}

// New returns an empty run.
func New(db uint8) *Run {
	r := runs.Get().(*Run)
	r.call, r.arena = engine.Call{DB: db, Args: append(r.call.Args[:0], mset)}, r.arena[:0]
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

// End returns the encoded MSET. The run must not be used afterwards.
func (r *Run) End() []byte {
	defer runs.Put(r)
	return r.call.AppendTo(make([]byte, 0, len(r.arena)+3*len(r.call.Args)+8))
}
