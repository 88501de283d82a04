package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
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

// liveWithoutEntry is Group.UndeliveredFrom for any offset.
func (a Auditor) liveWithoutEntry(from uint64) uint64 {
	b, from := a.firstLive(a.G.blockHint, from)
	if b == nil {
		return 0
	}
	n, err := a.G.UndeliveredFrom(a.Gs.Topics, from, a.Now)
	store.MustRead(err)
	return n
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
