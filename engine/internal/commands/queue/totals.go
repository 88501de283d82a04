package queue

import (
	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto"
)

// totalsBlocks is how many blocks Totals reads to count the backlog of a group that is read by deployment. The rest of the backlog is
// sampled.
const totalsBlocks = 256

// AddTotals adds the statistics of the given topics to out. It needs the exclusive lock.
func AddTotals(ts *topic.Set, out *proto.Totals, incs []uint64) {
	defer ts.Store.RecoverPageFault(nil)
	now := ts.Store.Stamp.Cluster
	for _, inc := range incs {
		t := ts.ByInc[inc]
		if t == nil {
			continue // the topic was deleted after the topics were listed
		}
		out.Groups += len(group.Of(t).ByName)
		out.Delayed += t.Delayed()
		lowest := t.Next()
		for _, g := range group.Of(t).ByInc {
			g.Unacked.Fold(now, unacked.FoldAll)
			lowest = min(lowest, max(g.Cursors.Next(), t.First(), t.Gone()))
			out.Ready += readyTotal(ts, g, now)
			out.Inflight += uint64(g.Unacked.Inflight())
			out.Parked += uint64(g.Unacked.DeadLetters())
			requeued := g.Unacked.Requeued()
			out.Ready += uint64(requeued)
			out.Waiting += uint64(max(g.Unacked.Held()-g.Unacked.Ahead()-g.Unacked.Inflight()-requeued, 0))
		}
		if lowest == t.Next() || ts.Store.DB == nil {
			continue
		}
		b, i, err := ts.FirstLive(t, nil, lowest, now, false)
		if err != nil || b == nil {
			continue
		}
		if at := b.PublishedWall(i); out.OldestAt == 0 || at < out.OldestAt {
			out.OldestAt = at
		}
	}
}

// readyTotal counts the live messages that a group has not received yet. It returns 0 if the store cannot be read.
func readyTotal(ts *topic.Set, g *group.Group, now int64) uint64 {
	if ts.Store.DB == nil {
		return 0
	}
	n, _, _ := backlog.Count(ts, g, totalsBlocks, now)
	return n
}
