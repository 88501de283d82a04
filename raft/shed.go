package raft

import (
	"context"
	"math"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// shedTimeout bounds one round of shed, after which it reads the free space again.
const shedTimeout = 5 * time.Second

// shed has the leader remove dead letters that were never delivered, while they exceed their shared limit or the space that the
// fullest disk has left above its reserve. They are thus gone by the time that publishes would be refused.
func (n *Node) shed() {
	for n.tasks.Sleep(context.Background(), exchangeEvery) == nil {
		if _, leads := n.Leading(); leads {
			n.shedTo(n.diskRoom())
		}
	}
}

func (n *Node) diskRoom() uint64 {
	room := int64(math.MaxInt64)
	for _, id := range n.replica.Storing() {
		// Both numbers are 0 if the node cannot read its free space.
		if c, at := n.directory.Get(id); n.now().Sub(at) <= diskStatusAgeMax && c.Free+c.Reserve > 0 {
			room = min(room, max(c.Free-c.Reserve, 0))
		}
	}
	return uint64(room)
}

func (n *Node) shedTo(room uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), shedTimeout)
	defer cancel()
	for n.replica.Engine.MayShed(room) {
		reply, err := n.Propose(ctx, Proposal{Command: (&proto.Shed{Room: room}).AppendTo(nil)})
		if err != nil || reply.Result.Count == 0 {
			return
		}
		n.logEvery("shed", "dead letters that were never delivered exceed their shared limit or the free disk space: the largest group loses its oldest", "free", room)
	}
}
