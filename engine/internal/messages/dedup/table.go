package dedup

// Table holds idempotency keys in memory, in insertion order. It is a linear-probing hash table whose slots index into Keys. Most lookups
// are misses and read a single slot. A Go map is several times slower, both for misses and for iteration.
type Table struct {
	Keys []Entry
	// slots has a power-of-two length and is at most half full. A slot holds 32 bits of the hash in its upper half, and the key's index in
	// Keys plus 1 in its lower half.
	slots []uint64
}

// NewTable returns a table sized for n keys. It grows as needed.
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

// slot returns a key's slot, or the empty slot where it would be inserted.
func (t *Table) slot(h Hash) *uint64 {
	for i := h.Hi; ; i++ {
		s := &t.slots[i&uint64(len(t.slots)-1)]
		if *s == 0 || uint32(*s>>32) == uint32(h.Lo) && t.Keys[uint32(*s)-1].Hash == h {
			return s
		}
	}
}

// Find returns the most recent Ref added for a key, or nil.
func (t *Table) Find(h Hash) *Ref {
	if t == nil {
		return nil
	}
	if s := *t.slot(h); s != 0 {
		return &t.Keys[uint32(s)-1].Ref
	}
	return nil
}

// Add inserts an idempotency key. If an expired entry with the same hash exists, lookups find the new one, and the old one stays in Keys.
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

// Rows returns the indexes of the unexpired idempotency keys, grouped by expiry bucket and sorted by row.
func (t *Table) Rows(now int64) map[Bucket][]uint32 {
	out := make(map[Bucket][]uint32)
	for i := range t.Len() {
		if ref := &t.Keys[i].Ref; ref.Expiry > now {
			b := bucketOf(uint64(ref.Class), ref.Expiry)
			out[b] = append(out[b], uint32(i))
		}
	}
	for b, indexes := range out {
		var next [1 << rowBits]uint32 // counting sort: the next output position of each row
		for _, i := range indexes {
			next[t.Keys[i].Hash.Row()]++
		}
		at := uint32(0)
		for row, n := range next {
			next[row] = at
			at += n
		}
		sorted := make([]uint32, len(indexes))
		for _, i := range indexes {
			n := &next[t.Keys[i].Hash.Row()]
			sorted[*n] = i
			*n++
		}
		out[b] = sorted
	}
	return out
}
