package group

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
)

// Nacked reports whether a pending entry was released and waits for no retry delay. It counts as
// idle since the Unix epoch.
func (l *Lease) Nacked(now int64) bool {
	return l.releasedAndDue(now) || l.state == Released && l.deadline == order.Never
}

// idleRank orders pending entries by their last delivery. With released, the entry comes before
// all delivered ones, in the order of release.
func (l *Lease) idleRank(released bool) int64 {
	if released {
		return math.MinInt64 + int64(l.epoch)
	}
	return l.deliveredAt
}

// LongestIdle returns the offsets of up to count pending entries that, at time at, have been idle
// for minIdle ms or more. The longest idle comes first. count must be positive.
func (g *Group) LongestIdle(minIdle int64, count int, now, at int64) []uint64 {
	type candidate struct {
		rank       int64
		epoch, off uint64
	}
	var best []candidate
	rankMax := int64(math.MaxInt64)
	if minIdle > 0 {
		rankMax = at - min(minIdle, math.MaxInt64/2)
	}
	keepBest := func() {
		slices.SortFunc(best, func(a, b candidate) int {
			return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.off, b.off))
		})
		if len(best) >= count {
			best, rankMax = best[:count], best[count-1].rank
		}
	}
	for c := range g.ChunksIn(g.Topic.First(), order.Endless) {
		if !c.MayPend(now) || c.idleRankMin != 0 && c.idleRankMin > rankMax {
			continue
		}
		lowest := now
		g.scanChunk(c, 0, func(off uint64, l *Lease) bool {
			if g.isPending(off, l, now) {
				lowest = min(lowest, l.idleRank(l.state == Released))
				if rank := l.idleRank(l.Nacked(at)); rank <= rankMax && !l.HeldByHTTP(at) && !g.Topic.Removed(off) {
					best = append(best, candidate{rank, l.epoch, off})
				}
			}
			return true
		})
		c.idleRankMin = lowest
		if len(best) >= 2*count {
			keepBest()
		}
	}
	keepBest()
	offs := make([]uint64, len(best))
	for i := range best {
		offs[i] = best[i].off
	}
	return offs
}
