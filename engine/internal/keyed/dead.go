package keyed

import (
	"slices"

	"tercet.dev/tercet/engine/internal/store"
)

// A posting is dead if its message has expired, was removed or set aside, or was received by ID. A few are skipped one by one.
// This file disposes of long runs of them.

// floorEvery is the number of dead postings after which the floor is raised.
const floorEvery = 4

// raiseFloor drops what lies before the group's first live message.
func (x *Index) raiseFloor() {
	from := max(x.g.NearestCursor(), x.backlog.floor.offset())
	b, i, err := x.gs.Topics.FirstLive(x.g.Topic, x.hint, from, x.gs.Store.Stamp.Cluster, false)
	store.MustRead(err)
	live := x.g.Topic.Next()
	if b != nil {
		live = b.Base + uint64(i)
	}
	x.backlog.dropBelow(firstAt(live))
	if left := x.backlog.len() + x.pending.Len(); left <= x.backlog.size && x.queues.Len() > 2*left+x.few() {
		x.stale = true // indexing what is left is cheaper than visiting the queues that are now empty
	}
}

// noteCandidate updates deadRun for a candidate of a segment.
func (x *Index) noteCandidate(m queuedMessage) {
	x.deadRun++
	if b, _ := x.queuedBlock(m); b != nil {
		x.deadRun = 0
	}
}

// reindexFront indexes the first segment again if the floor has overtaken many active keys. Each would otherwise read a page of it
// from the spill file to find its next message.
func (x *Index) reindexFront() {
	if !x.backlog.straddled() || !x.reindexes(x.backlog.segments[0]) {
		return
	}
	if _, file := x.backlog.pool.Usage(); file > 0 {
		x.reindex(x.backlog.segments[0])
	}
}

// reindexes reports whether indexing a segment again is cheaper than skipping more dead postings.
// The threshold rises each time, so a backlog that expires steadily is not indexed over and over.
func (x *Index) reindexes(s *segment) bool {
	size := x.backlog.size
	dense := s.last.offset() < max(s.first, x.backlog.floor).offset()+2*uint64(size)
	return dense && x.deadRun > size>>max(13-3*s.reindexed, 4)
}

// reindex replaces a segment's contents by the undelivered messages of its part of the log.
func (x *Index) reindex(s *segment) {
	live := newBatch()
	for off := max(s.first, x.backlog.floor).offset(); off <= s.last.offset(); x.gs.Pager.TrimInApply() {
		b, err := x.gs.Topics.BlockFor(x.g.Topic, off)
		if store.MustRead(err); b == nil {
			break
		}
		for off = max(off, b.Base); off < b.End() && off <= s.last.offset() && b.LastExpiry > x.gs.Store.Stamp.Cluster; off++ {
			if i := uint32(off - b.Base); x.undelivered(b, i) {
				live.add(queueOf(b, i), b, i)
			}
		}
		off = b.End()
	}
	if len(live.entries) == 0 {
		x.backlog.drop(slices.Index(x.backlog.segments, s))
	} else {
		s.clear()
		s.reindexed++
		x.backlog.filter(s, len(live.entries))
		x.insert(s, live)
	}
	live.release()
}
