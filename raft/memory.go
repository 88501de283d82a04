package raft

import (
	"math"

	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/raft/internal/datadir"
)

// noteMemory tells the engine which voter has the least memory to spare.
func (n *Node) noteMemory() {
	var tightest budget.Voter
	for _, id := range n.replica.Voters() {
		c, at := n.directory.Get(id)
		v := budget.Voter{Node: datadir.NameOf(id), Status: c.Memory}
		if n.now().Sub(at) > diskStatusAgeMax {
			// It must apply large writes when it returns, but a node that is down must not stop the others.
			v.Held = min(headroom.Current().Held, v.Limit/4)
		}
		if v.Limit != 0 && (tightest.Limit == 0 || v.Low() && !tightest.Low() || v.Low() == tightest.Low() && v.Room() < tightest.Room()) {
			tightest = v
		}
	}
	n.replica.Engine.SetTightest(tightest)
	if tightest.Low() {
		n.logEvery("memory", "a node is low on memory: new topics and groups are refused", "node", tightest.Node, "held", tightest.Held, "limit", tightest.Limit)
	}
}

// ringBytesMin is the smallest size of the log's cache of recent entries.
const ringBytesMin = 8 << 20

// shrinkRingOnShortage lets that cache give way until the node stops. It is full while a member lags or is down, which then gets its
// entries from the disk.
func (n *Node) shrinkRingOnShortage(full int64) {
	remove := headroom.AddCache(headroom.Background(func(p headroom.Pressure) int64 {
		keep := full - p.Of(full-ringBytesMin)
		if keep < full {
			n.wal.Shard(shard).Forget(math.MaxUint64, keep)
		}
		return max(min(n.wal.Stats().RingBytes, keep)-ringBytesMin, 0)
	}))
	defer remove()
	<-n.tasks.Done()
}
