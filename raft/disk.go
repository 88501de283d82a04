package raft

import (
	"slices"
	"time"

	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/peer"
)

// diskStatusAgeMax is the age after which a node's reported free space is ignored.
const diskStatusAgeMax = 10 * time.Second

// space returns the free bytes of the data directory, and the disk reserve: the free space below which it stores no publishes.
func (n *Node) space() (free, reserve int64) {
	s, err := n.wal.Space()
	if err != nil {
		n.logEvery("space", "cannot read the free space", "error", err)
		return 0, 0
	}
	return s.Free, max(s.Reserve, n.cfg.DiskReserve)
}

// voterDisks returns what this node knows of the voters' disks.
func (n *Node) voterDisks() (voters []directory.Voter) {
	set, storing, now := n.replica.InSync().Nodes, n.replica.Storing(), n.now()
	for _, id := range n.replica.Voters() {
		v := directory.Voter{ID: id, InSync: slices.Contains(set, id), Storing: slices.Contains(storing, id),
			Working: n.mesh.Connected(peer.ID(id)) && !n.directory.Stalled(id, now)}
		if c, at := n.directory.Get(id); now.Sub(at) <= diskStatusAgeMax {
			v.Status = c
		}
		voters = append(voters, v)
	}
	return voters
}

// noteDisk records what follows from the nodes' free space.
func (n *Node) noteDisk(mine directory.Status) {
	disks := directory.JudgeDisks(n.id, n.voterDisks(), n.cfg.Durability != All)
	if disks.Full != "" && disks.Spared == "" {
		n.logEvery("disk", "a disk has reached its reserve: publishes are refused", "node", disks.Full)
	}
	if mine.Free < disks.Floor {
		n.logEvery("paused", "this node's disk is nearly full: it takes no more entries until it has room", "free", mine.Free)
		n.replica.Missed("this node's disk is nearly full") // invalidations and scripts' messages come from the log
	}
	n.directory.SetDisks(disks)
}
