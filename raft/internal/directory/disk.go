package directory

// FullDisk describes a disk of the in-sync set that is below its reserve, an exhausted one if there is any.
type FullDisk struct {
	// Node is the node's name.
	Node string
	// Exhausted is Card.DiskExhausted.
	Exhausted bool
}

// exhaustedBelow bounds the part of the reserve that is kept from consumers too: room for the store to flush two memtables.
const exhaustedBelow = 64 << 20

// DiskFull reports whether the node's free space is below its reserve.
func (c Card) DiskFull() bool { return c.Free < c.Reserve }

// DiskExhausted reports whether less than a quarter of the reserve, and less than exhaustedBelow, is free.
func (c Card) DiskExhausted() bool { return c.Free < min(c.Reserve/4, exhaustedBelow) }
