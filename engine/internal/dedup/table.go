package dedup

// Table holds keys in memory, in the order in which they came. It is a hash table with linear probing whose slots lead
// into a list: most searches are for keys that are not there, and they read one slot. Go's maps need several times as long for
// that, and for visiting all keys.
type Table struct {
	Keys []Entry
	// slots are a power of two, at least half of them zero. The upper half of a slot is part of the hash, the lower one the
	// place of the key, from 1.
	slots []uint64
}

// NewTable expects n keys and takes any number.
func NewTable(n int) *Table {
	size := 64
	for size < 2*n {
		size *= 2
	}
	return &Table{make([]Entry, 0, n), make([]uint64, size)}
}

// Len returns how many keys were added, 0 for a nil table.
func (t *Table) Len() int {
	if t == nil {
		return 0
	}
	return len(t.Keys)
}

// slot returns the slot of a key, or the empty one that it would take.
func (t *Table) slot(h Hash) *uint64 {
	for i := h.Hi; ; i++ {
		s := &t.slots[i&uint64(len(t.slots)-1)]
		if *s == 0 || uint32(*s>>32) == uint32(h.Lo) && t.Keys[uint32(*s)-1].Hash == h {
			return s
		}
	}
}

// Find returns what was added last for a key, or nil.
func (t *Table) Find(h Hash) *Ref {
	if t == nil {
		return nil
	}
	if s := *t.slot(h); s != 0 {
		return &t.Keys[uint32(s)-1].Ref
	}
	return nil
}

// Add puts a key in the place of one that has expired, which stays in the list, or in a new one.
func (t *Table) Add(h Hash, ref Ref) {
	if 2*len(t.Keys) >= len(t.slots) {
		t.slots = make([]uint64, 2*len(t.slots))
		for i := range t.Keys {
			*t.slot(t.Keys[i].Hash) = t.Keys[i].slot(i)
		}
	}
	t.Keys = append(t.Keys, Entry{h, ref})
	*t.slot(h) = t.Keys[len(t.Keys)-1].slot(len(t.Keys) - 1)
}

func (k *Entry) slot(at int) uint64 { return k.Hash.Lo<<32 | uint64(at+1) }

// Clear empties the table and keeps its memory.
func (t *Table) Clear() {
	t.Keys = t.Keys[:0]
	clear(t.slots)
}

// Rows returns the places of the keys by bucket, without those that have expired, in the order of their rows.
func (t *Table) Rows(now int64) map[Bucket][]uint32 {
	out := make(map[Bucket][]uint32)
	for i := range t.Len() {
		if ref := &t.Keys[i].Ref; ref.Expiry > now {
			b := BucketOf(uint64(ref.Class), ref.Expiry)
			out[b] = append(out[b], uint32(i))
		}
	}
	for b, places := range out {
		var next [1 << rowBits]uint32 // where the next key of a row goes
		for _, i := range places {
			next[t.Keys[i].Hash.Row()]++
		}
		at := uint32(0)
		for row, n := range next {
			next[row] = at
			at += n
		}
		sorted := make([]uint32, len(places))
		for _, i := range places {
			n := &next[t.Keys[i].Hash.Row()]
			sorted[*n] = i
			*n++
		}
		out[b] = sorted
	}
	return out
}
