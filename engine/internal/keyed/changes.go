package keyed

import "slices"

// changes holds the changes of a group that its index has not processed yet.
type changes struct {
	changed []uint64 // the offsets of the unacknowledged messages whose state has changed
	buckets []uint64 // the message keys whose token buckets have changed
	deleted bool     // XDEL or XTRIM has removed messages
}

// LeaseChanged implements group.KeyIndex.
func (c *changes) LeaseChanged(off uint64) {
	// Deduplicate: leases can be extended indefinitely without a receive that drains the list.
	if n := len(c.changed); n == cap(c.changed) && n >= 1<<16 {
		slices.Sort(c.changed)
		c.changed = slices.Grow(slices.Compact(c.changed), n/2)
	}
	c.changed = append(c.changed, off)
}

// BucketChanged implements group.KeyIndex.
func (c *changes) BucketChanged(key uint64) { c.buckets = append(c.buckets, key) }

// MessagesRemoved implements group.KeyIndex.
func (c *changes) MessagesRemoved() { c.deleted = true }
