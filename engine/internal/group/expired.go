package group

import (
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/feature"
)

// An undelivered message leaves no trace when it expires. The number of such messages is that of the
// offsets which the ledger does not account for, less the undelivered messages that are still live.

// looksPastFrontier reports whether messages may expire behind a live one, and are then counted.
func (a Auditor) looksPastFrontier() bool {
	return a.G.Topic.ExpiresOutOfOrder() && a.Gs.Store.Level >= feature.Level5
}

// expiredUndelivered counts the messages that expired undelivered and are not yet in Group.Lost. The
// result is a lower bound if the group's cursors are further apart than scanUndelivered reads.
func (a Auditor) expiredUndelivered() uint64 {
	g, frontier := a.G, a.frontier()
	n := g.Ledger.Unaccounted(frontier)
	if !a.looksPastFrontier() {
		return n
	}
	end, live := a.scanUndelivered(frontier, max(frontier, g.FurthestCursor()))
	return max(n, a.expiredBelow(end, live), a.expiredBelow(g.Topic.Next(), live+a.liveWithoutEntry(end)))
}

// expiredBelow counts the expired undelivered messages below an offset, given the live ones.
func (a Auditor) expiredBelow(end, live uint64) uint64 {
	return max(a.G.Ledger.Unaccounted(end), live) - live
}

// scanUndelivered counts the live undelivered messages in [from, end). end is to, unless the scan
// reaches its limit first.
func (a Auditor) scanUndelivered(from, to uint64) (end, live uint64) {
	b, off := a.firstLive(a.G.blockHint, from)
	for blocks, left := SkipsMax, a.Gs.Store.ScanLimit(); b != nil && off < to && blocks > 0 && left > 0; blocks-- {
		for ; off < min(b.End(), to); off, left = off+1, left-1 {
			if a.G.Undelivered(b, uint32(off-b.Base), a.Now) {
				live++
			}
		}
		b, off = a.firstLive(b, off)
	}
	return min(off, to), live
}

// liveWithoutEntry counts the live messages from an offset on, except those that the group has
// received ahead of its cursors. It uses the topic's cached counts.
func (a Auditor) liveWithoutEntry(from uint64) uint64 {
	g, t := a.G, a.G.Topic
	b, from := a.firstLive(g.blockHint, from)
	if b == nil {
		return 0
	}
	live, err := a.Gs.Topics.LiveFrom(t, from, a.Now)
	if store.MustRead(err); g.ahead == 0 {
		return live
	}
	var ahead uint64
	for c := range g.ChunksIn(from, t.Next()) {
		if c.Evicted() && c.Base >= from && c.Summary.Current(a.Now) && !g.keepsIn(c) && t.MarksIn(c.Base, g.EndOf(c)) == 0 {
			if n, ok := g.AheadIn(c); ok {
				ahead += uint64(n)
				continue
			}
		}
		g.EachIn(c, from, t.Next(), func(off uint64, l *Lease) {
			next := off
			if l.retained { // its expiry is not the message's
				b, next = a.firstLive(b, off)
			}
			if next == off && l.expiry > a.Now && !t.Removed(off) && !g.Passed(off, l.dep) {
				ahead++
			}
		})
	}
	return live - min(ahead, live)
}

// keepsIn reports whether a chunk may have an entry that outlives its message.
func (g *Group) keepsIn(c *Chunk) bool {
	for word := c.Base >> topic.WordShift; word<<topic.WordShift < g.EndOf(c); word++ {
		if g.Retained[word] != 0 {
			return true
		}
	}
	return false
}

type sighting struct {
	count uint64
	at    int64
}

// firstSeen returns when this node first derived a count of expired messages. It stands in for the
// time of the last expiry, which is not recorded.
func (a Auditor) firstSeen(count uint64) int64 {
	if s := a.G.expiredSeen.Load(); s != nil && s.count == count {
		return min(s.at, a.Now)
	}
	a.G.expiredSeen.Store(&sighting{count, a.Now})
	return a.Now
}
