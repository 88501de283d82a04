package keyed

import "tercet.dev/tercet/engine/internal/spill"

// changes holds the changes of a group that its index has not processed yet.
type changes struct {
	changed workList // the offsets of the unacknowledged messages whose state has changed
	keys    workList // the message keys to rank again
	// trimmed is set if XTRIM has removed messages, reordered if any rank may be wrong, and deployed if the precedence of a
	// deployment may have changed.
	trimmed, reordered, deployed bool
}

// LeaseChanged implements group.KeyIndex.
func (c *changes) LeaseChanged(off uint64) { c.changed.push(off) }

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

// workList is an unordered list that may drop duplicates.
type workList struct {
	few  []uint64
	rest spill.Set[uint64]
}

const fewMax = 256

func (w *workList) push(v uint64) {
	if len(w.few) < fewMax {
		w.few = append(w.few, v)
	} else {
		w.rest.Add(v)
	}
}

func (w *workList) pop() (v uint64, ok bool) {
	if n := len(w.few) - 1; n >= 0 {
		v, w.few = w.few[n], w.few[:n]
		return v, true
	}
	if v, _, ok = w.rest.First(); ok {
		w.rest.Delete(v)
	}
	return v, ok
}
