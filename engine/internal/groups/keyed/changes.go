package keyed

import "tercet.dev/tercet/engine/internal/storage/spill"

// changes holds the changes of a group that its index has not processed yet.
type changes struct {
	changed workList // the offsets of the unacknowledged messages whose state has changed
	// chunks holds the first offsets of the chunks that are gone as a whole. Each covered chunkSize offsets.
	chunks    workList
	chunkSize uint64
	keys      workList // the message keys to rank again
	// trimmed is set if XTRIM has removed messages, reordered if any rank may be wrong, and deployed if the precedence of a
	// deployment may have changed.
	trimmed, reordered, deployed bool
}

// LeaseChanged implements group.KeyIndex.
func (c *changes) LeaseChanged(off uint64) { c.changed.push(off) }

// ChunkRemoved implements group.KeyIndex.
func (c *changes) ChunkRemoved(from, to uint64) {
	c.chunks.push(from)
	c.chunkSize = to - from
}

// KeyChanged implements group.KeyIndex.
func (c *changes) KeyChanged(key uint64) { c.keys.push(key) }

// Trimmed implements group.KeyIndex.
func (c *changes) Trimmed() { c.trimmed = true }

// Reorder implements group.KeyIndex.
func (c *changes) Reorder() { c.reordered = true }

// PrecedenceChanged implements group.KeyIndex.
func (c *changes) PrecedenceChanged() { c.deployed = true }

// KeyLimitChanged implements group.KeyIndex.
func (x *Index) KeyLimitChanged() {
	rerankAll(x, &x.pending, func(_ uint64, p pendingEntry) uint64 { return p.key })
}

// Withdrawn implements group.KeyIndex. The message matters at once only if it blocks other deployments.
func (x *Index) Withdrawn(key uint64) {
	if x.spanning.Len() > 0 {
		x.KeyChanged(key)
	}
}

// workList is a list that may drop duplicates. It mostly keeps their order, in which the trees are cheapest to change.
type workList struct {
	few   []uint64
	taken int // from the front of few
	rest  spill.Set[uint64]
}

const fewMax = 1024

func (w *workList) push(v uint64) {
	if len(w.few) < fewMax {
		w.few = append(w.few, v)
	} else {
		w.rest.Add(v)
	}
}

func (w *workList) pop() (v uint64, ok bool) {
	if len(w.few) > 0 {
		v = w.few[w.taken]
		w.taken++
		if w.taken == len(w.few) {
			w.few, w.taken = w.few[:0], 0
		}
		return v, true
	}
	if w.rest.Len() == 0 {
		return 0, false
	}
	v, _, _ = w.rest.First()
	w.rest.Delete(v)
	return v, true
}
