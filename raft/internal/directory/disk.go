package directory

import "tercet.dev/tercet/engine/proto"

// Disks is what a node concludes from all nodes' free space.
type Disks struct {
	// Full names a node that must store publishes, and whose free space is below its reserve. Among several, it is an
	// exhausted one, if any.
	Full string
	// Exhausted is set if even the reserve of Full is nearly used up, so that consumers may not add data either.
	Exhausted bool
	// Spared is the voter that stays out of the in-sync set because it is short of space.
	Spared proto.NodeID
	// Paused is set while this node must take no entries.
	Paused bool
}

// SetDisks replaces the result of Disks.
func (d *Directory) SetDisks(disks Disks) { d.disks.Store(&disks) }

// Disks returns the latest conclusions.
func (d *Directory) Disks() Disks {
	if disks := d.disks.Load(); disks != nil {
		return *disks
	}
	return Disks{}
}

// exhaustedBelow caps the free-space threshold below which a disk counts as exhausted, so that even consumers may not add data. It leaves
// the store room to flush two memtables.
const exhaustedBelow = 64 << 20

// DiskFull reports whether the node's free space is below its reserve.
func (c Status) DiskFull() bool { return c.Free < c.Reserve }

// DiskExhausted reports whether the node's disk is nearly full: less than a quarter of its disk reserve, and less than exhaustedBelow, is
// free.
func (c Status) DiskExhausted() bool { return c.Free < StoreRoom(c.Reserve) }

// StoreRoom returns the part of a disk reserve that is kept for the store's own writes.
func StoreRoom(reserve int64) int64 { return min(reserve/4, exhaustedBelow) }
