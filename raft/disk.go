package raft

import (
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/peer"
)

// One disk that is short of space must not stop the cluster, so its node leaves the in-sync set, after handing over if it
// leads. It follows the log until most of its reserve is gone: entries that remove messages may give it room again.
// Publishes are refused only for a disk that the in-sync set cannot do without.

const (
	// diskStatusAgeMax is the age after which a node's reported free space is ignored.
	diskStatusAgeMax = 10 * time.Second
	// Dead letters may take this fraction of the reserve even on a full disk. So few have not filled it, and would free nothing.
	reserveShare = 16
	// A node outside the in-sync set keeps this fraction of its reserve for applying the entries that it has.
	pauseShare = 4
)

// space returns the free bytes of the data directory, and the disk reserve: the free space below which publishes are refused.
func (n *Node) space() (free, reserve int64) {
	s, err := n.wal.Space()
	if err != nil {
		n.logEvery("space", "cannot read the free space", "error", err)
		return 0, 0
	}
	return s.Free, max(s.Reserve, n.cfg.DiskReserve)
}

// diskOf returns a node's status if it is recent, or else a zero one, whose disk is not full.
func (n *Node) diskOf(id proto.NodeID) directory.Status {
	if c, at := n.directory.Get(id); n.now().Sub(at) <= diskStatusAgeMax {
		return c
	}
	return directory.Status{}
}

// noteDisk records what follows from the nodes' free space.
func (n *Node) noteDisk() {
	disks := directory.Disks{Spared: n.spared()}
	for _, id := range n.replica.Storing() {
		c := n.diskOf(id)
		if !c.DiskFull() || id == disks.Spared && id != n.id {
			continue
		}
		if disks.Full == "" || c.DiskExhausted() {
			disks.Full, disks.Exhausted = datadir.NameOf(id), c.DiskExhausted()
		}
		n.logEvery("disk", "a disk has reached its reserve: publishes are refused", "node", id, "free", c.Free, "reserve", c.Reserve)
	}
	disks.Paused = n.mustPause()
	if disks.Paused {
		n.logEvery("paused", "this node's disk is nearly full: it takes no more entries until it has room", "free", n.diskOf(n.id).Free)
	}
	n.directory.SetDisks(disks)
}

// spared returns the only voter that is short of space, if all others are in sync.
func (n *Node) spared() proto.NodeID {
	voters, set := n.replica.Voters(), n.replica.InSync()
	if len(voters) < 3 || n.cfg.Durability == All {
		return ""
	}
	unfit := slices.DeleteFunc(voters, func(id proto.NodeID) bool { return !n.diskOf(id).DiskFull() && slices.Contains(set.Nodes, id) })
	if len(unfit) != 1 || !n.diskOf(unfit[0]).DiskFull() {
		return ""
	}
	return unfit[0]
}

// mustPause reports whether further entries could fill this node's disk, while the other voters can commit without it.
func (n *Node) mustPause() bool {
	mine, voters := n.diskOf(n.id), n.replica.Voters()
	if mine.Free >= mine.Reserve/pauseShare || len(voters) < 3 || slices.Contains(n.replica.InSync().Nodes, n.id) {
		return false
	}
	return !slices.ContainsFunc(voters, func(id proto.NodeID) bool {
		return id != n.id && (!n.mesh.Connected(peer.ID(id)) || n.directory.Stalled(id, n.now()))
	})
}

// diskRoom returns the space that a majority of the voters have above their reserves. An unknown disk counts as empty.
func (n *Node) diskRoom() uint64 {
	var rooms []int64
	for _, id := range n.replica.Voters() {
		room := int64(math.MaxInt64)
		if c := n.diskOf(id); c.Free+c.Reserve > 0 { // both are 0 if the node cannot read its free space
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
