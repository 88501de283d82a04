package keyed

import "slices"

// changes holds the changes of a group that its index has not processed yet.
type changes struct {
	Changed []uint64 // the offsets of the unacknowledged messages whose state has changed
	Buckets []uint64 // the message keys whose token buckets have changed
	Deleted bool     // XDEL or XTRIM has removed messages
}

// LeaseChanged implements group.KeyIndex.
func (c *changes) LeaseChanged(off uint64) {
	// Deduplicate: leases can be extended indefinitely without a receive that drains the list.
	if n := len(c.Changed); n == cap(c.Changed) && n >= 1<<16 {
		slices.Sort(c.Changed)
		c.Changed = slices.Grow(slices.Compact(c.Changed), n/2)
	}
	c.Changed = append(c.Changed, off)
}

// BucketChanged implements group.KeyIndex.
func (c *changes) BucketChanged(key uint64) { c.Buckets = append(c.Buckets, key) }

// MessagesRemoved implements group.KeyIndex.
func (c *changes) MessagesRemoved() { c.Deleted = true }
