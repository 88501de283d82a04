package kv

// Arena is the memory of a Transaction's small rows and replies, which the next one reuses. A batch
// of scripts rewrites the same headers many times. A nil or exhausted Arena allocates from the heap.
type Arena struct {
	bytes   slab[byte]
	values  slab[Value]
	overlay *Overlay
	// share is the inverse of the part of a slab that one slice may take.
	share int
}

// arenaRows is the number of changed rows up to which an Arena keeps its overlay.
const arenaRows = 2048

// NewArena returns an Arena of about 1 MiB.
func NewArena() *Arena {
	return &Arena{bytes: make([]byte, 0, 512<<10), values: make([]Value, 0, 4096), share: 64}
}

// NewReplyArena returns an Arena for the reply of one read at a time.
func NewReplyArena() *Arena { return &Arena{values: make([]Value, 0, 1024), share: 1} }

// Reset invalidates the Transaction, with its rows and the replies of its commands.
func (a *Arena) Reset() {
	clear(a.values)
	if o := a.overlay; o != nil && len(o.changes.index) <= 2*arenaRows {
		o.changes.truncate(0)
		clear(o.undo)
		*o = Overlay{changes: o.changes, undo: o.undo[:0]}
	} else {
		a.overlay = nil
	}
	a.bytes, a.values = a.bytes[:0], a.values[:0]
}

func (a *Arena) newOverlay(base RowReader) *Overlay {
	if a == nil {
		return NewOverlay(base)
	}
	if a.overlay == nil {
		a.overlay = NewOverlay(nil)
	}
	a.overlay.base = base
	return a.overlay
}

// newBytes returns an empty slice with room for n bytes.
func (a *Arena) newBytes(n int) []byte {
	if a == nil {
		return make([]byte, 0, n)
	}
	return a.bytes.take(n, a.share)
}

// newValues returns an empty slice with room for n values.
func (a *Arena) newValues(n int) []Value {
	if a == nil {
		return make([]Value, 0, n)
	}
	return a.values.take(n, a.share)
}

// slab hands out its spare capacity.
type slab[T any] []T

func (s *slab[T]) take(n, share int) []T {
	at := len(*s)
	if n > min(cap(*s)-at, cap(*s)/share) {
		return make([]T, 0, n)
	}
	*s = (*s)[:at+n]
	return (*s)[at : at : at+n]
}
