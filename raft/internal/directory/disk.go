package directory

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/datadir"
)

// One disk that is short of space must not stop the cluster, so its node leaves the in-sync set, after handing over if it
// leads. It follows the log until most of its reserve is gone: entries that remove messages may give it room again.
// Publishes are refused only for a disk that the in-sync set cannot do without.

const (
	// Dead letters may take this fraction of the reserve even on a full disk. So few have not filled it, and would free nothing.
	reserveShare = 16
	// A node outside the in-sync set keeps this fraction of its reserve for applying the entries that it has.
	pauseShare = 4
)

// A Voter is what the rules for disks need to know of a voter.
type Voter struct {
	ID proto.NodeID
	// Status is zero if there is no recent one. Such a disk is not full.
	Status Status
	// Storing is set if its disk must have room for a publish, and Working if it is connected and not stalled.
	InSync, Storing, Working bool
}

// replicates reports whether v works, and has a connection to each other voter.
func (v Voter) replicates(voters []Voter) bool {
	return v.Working && !slices.ContainsFunc(voters, func(o Voter) bool { return o.ID != v.ID && v.Status.Connected[o.ID] == "" })
}

// Disks is what a node concludes from all nodes' free space.
type Disks struct {
	// Full names a node that must store publishes, and whose free space is below its reserve. Among several, it is an
	// exhausted one, if any.
	Full string
	// Exhausted is set if even the reserve of Full is nearly used up, so that consumers may not add data either.
	Exhausted bool
	// Spared is the voter that stays out of the in-sync set because it is short of space.
	Spared proto.NodeID
	// Floor is the free space below which this node takes no entries, or 0.
	Floor int64
}

// JudgeDisks draws the conclusions of the node self. Unless maySpare is set, no voter leaves the in-sync set for its disk.
func JudgeDisks(self proto.NodeID, voters []Voter, maySpare bool) (d Disks) {
	unfit := slices.DeleteFunc(slices.Clone(voters), func(v Voter) bool { return v.InSync && !v.Status.DiskFull() })
	if maySpare && len(voters) >= 3 && len(unfit) == 1 && unfit[0].Status.DiskFull() {
		d.Spared = unfit[0].ID
	}
	for _, v := range unfit {
		if !v.Status.DiskFull() {
			continue
		}
		if v.Storing && (v.ID != d.Spared || v.ID == self) && (d.Full == "" || v.Status.DiskExhausted()) {
			d.Full, d.Exhausted = datadir.NameOf(v.ID), v.Status.DiskExhausted()
		}
		needed := len(voters) < 3 || slices.ContainsFunc(voters, func(o Voter) bool { return o.ID != self && !o.replicates(voters) })
		if v.ID == self && !v.InSync && !needed {
			d.Floor = v.Status.Reserve / pauseShare
		}
	}
	return d
}

// Room returns the space that a majority of the voters have above their reserves. An unknown disk counts as empty.
func Room(voters []Voter) uint64 {
	var rooms []int64
	for _, v := range voters {
		room := int64(math.MaxInt64)
		if c := v.Status; c.Free+c.Reserve > 0 { // both are 0 if the node cannot read its free space
			room = max(c.Free-c.Reserve, c.Reserve/reserveShare)
		}
		rooms = append(rooms, room)
	}
	if len(rooms) == 0 {
		return math.MaxInt64
	}
	slices.Sort(rooms)
	return uint64(rooms[(len(rooms)-1)/2])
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
