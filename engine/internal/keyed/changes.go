package keyed

import "tercet.dev/tercet/engine/internal/spill"

// changes holds the changes of a group that its index has not processed yet.
type changes struct {
	changed workList // the offsets of the unacknowledged messages whose state has changed
	buckets workList // the message keys whose token buckets have changed
	deleted bool     // XDEL or XTRIM has removed messages
}

// LeaseChanged implements group.KeyIndex.
func (c *changes) LeaseChanged(off uint64) { c.changed.push(off) }

// BucketChanged implements group.KeyIndex.
func (c *changes) BucketChanged(key uint64) { c.buckets.push(key) }

// MessagesRemoved implements group.KeyIndex.
func (c *changes) MessagesRemoved() { c.deleted = true }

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
