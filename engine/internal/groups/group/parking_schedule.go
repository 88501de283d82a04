package group

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/settings"
)

// An undelivered message is parked before the cluster time passes its expiry (I24). Afterwards nothing
// tells it from an acknowledged one, and its block may be gone. When more messages expire together than one
// log entry should handle, the work therefore starts early instead of ending late.

// A segment is a range of 1<<segmentShift offsets, with a lower bound on the expiries of its messages to park.
type segment struct {
	number uint64
	expiry int64
}

// The times are in milliseconds.
const (
	segmentShift = 9
	// segmentsPerEntry is how many segments one log entry reads ahead of time.
	segmentsPerEntry = 16
	// segmentLead is the time allowed for each further segment. The ticks of an idle leader keep up with it.
	segmentLead = 4
	leadMax     = 30_000
	// earlySpan is the range of expiries that an early visit to a segment parks.
	earlySpan = 1000
)

type segmentRef struct {
	group  *Group
	number uint64
}

// parkingSchedule is derived from the groups' parking states.
type parkingSchedule struct {
	groups  []*Group // sorted by Inc
	reading []*Group // includes those with a backlog to scan, sorted by Inc
	// near has the expiry of each segment up to horizon, and beyond is a lower bound on the others. An entry therefore
	// visits only the groups that have work soon.
	near            map[segmentRef]int64
	horizon, beyond int64
	// next is a lower bound on the time of the next work. It differs between nodes, and only saves work.
	next int64
}

func newParkingSchedule() parkingSchedule {
	return parkingSchedule{near: map[segmentRef]int64{}, beyond: order.Never, next: order.Never}
}

// setParking gives a group its parking state, or with nil takes it away.
func (gs *Set) setParking(g *Group, p *parking) {
	s := &gs.parking
	if g.parking != nil && p == nil {
		s.forget(g, g.parking.segments)
	}
	g.parking = p
	setListed(&s.groups, g, p != nil)
	setListed(&Of(g.Topic).parking, g, p != nil)
	setListed(&s.reading, g, p != nil && p.unread < p.unreadEnd)
	if p != nil && (len(p.segments) > 0 || p.unread < p.unreadEnd) {
		s.next = 0
		for _, seg := range p.segments {
			s.index(g, seg)
		}
	}
}

func (s *parkingSchedule) index(g *Group, seg segment) {
	if seg.expiry > s.horizon {
		s.beyond = min(s.beyond, seg.expiry)
	} else {
		s.near[segmentRef{g, seg.number}] = seg.expiry
	}
}

func (s *parkingSchedule) forget(g *Group, segments []segment) {
	for _, seg := range segments {
		if seg.expiry <= s.horizon {
			delete(s.near, segmentRef{g, seg.number})
		}
	}
}

// reach moves the horizon to a time, and somewhat further.
func (s *parkingSchedule) reach(upTo int64) {
	if upTo <= s.horizon {
		return
	}
	s.horizon = upTo + leadMax
	if s.beyond > s.horizon {
		return
	}
	s.near, s.beyond = map[segmentRef]int64{}, order.Never
	for _, g := range s.groups {
		for _, seg := range g.parking.segments {
			s.index(g, seg)
		}
	}
}

// ParksUndelivered reports whether some group parks messages that expire undelivered.
func (gs *Set) ParksUndelivered() bool { return len(gs.parking.groups) > 0 }

// NextParking returns when ParkAhead or ParkExpiring may next have work, or order.Never.
func (gs *Set) NextParking() int64 {
	return min(gs.parking.next, gs.nextUnclaimed())
}

// rereadExpiries schedules a scan of the group's backlog, after a change that may have added messages to park.
func (gs *Set) rereadExpiries(g *Group) {
	if p := g.parking; p != nil && g.NearestCursor() < g.Topic.Next() {
		p.unread, p.unreadEnd, gs.parking.next = g.NearestCursor(), g.Topic.Next(), 0
		setListed(&gs.parking.reading, g, true)
	}
}

func (p *parking) search(number uint64) (int, bool) {
	if n := len(p.segments); n > 0 && p.segments[n-1].number == number {
		return n - 1, true
	}
	return slices.BinarySearchFunc(p.segments, number, func(s segment, n uint64) int { return cmp.Compare(s.number, n) })
}

// noteExpiry records that a segment has a message to park at a time.
func (gs *Set) noteExpiry(g *Group, number uint64, expiry int64) {
	p, passed := g.parking, 0
	switch i, found := p.search(number); {
	case expiry == order.Never, found && p.segments[i].expiry <= expiry:
		return
	case found:
		p.segments[i].expiry = expiry
	default:
		p.segments = slices.Insert(p.segments, i, segment{number, expiry})
		passed, _ = p.search(g.NearestCursor() >> segmentShift)
	}
	gs.parking.index(g, segment{number, expiry})
	gs.parking.forget(g, p.segments[:passed])
	p.segments = p.segments[passed:]
	g.dirty, gs.parking.next = true, min(gs.parking.next, expiry-leadMax)
}

// noteExpiries schedules the parking of the messages that a topic has just appended, from an offset on.
func (gs *Set) noteExpiries(t *topic.Topic, from uint64) {
	if len(Of(t).parking) == 0 || gs.Store.Fork != nil {
		return
	}
	for first := from; from < t.Next(); {
		b, i, err := gs.Topics.BlockAt(t, nil, from)
		for store.MustRead(err); i < b.Count; i, from = i+1, from+1 {
			if b.Refs != nil && b.Expiry(i) <= gs.Store.Stamp.Cluster {
				gs.parkOverdue(t, b, i)
				continue
			}
			if b.Expiry(i) == order.Never || from > first && from%(1<<segmentShift) > 0 && b.ExpiresLikePrevious(i) {
				continue
			}
			for _, g := range Of(t).parking {
				if _, parks := g.expiryPolicyAt(b, i); parks {
					gs.noteExpiry(g, from>>segmentShift, b.Expiry(i))
				}
			}
		}
	}
}

// parkOverdue handles a delayed message that was appended only because of List.ParksExpired.
func (gs *Set) parkOverdue(t *topic.Topic, b *block.Block, i uint32) {
	for _, g := range Of(t).ByInc { // the groups are independent, so map order does not matter
		if g.parksExpired(b.Ref(i)) {
			gs.Fold(g)
			gs.parkUndelivered(g, b, i, gs.Store.Stamp.Cluster, settings.ParkedUndeliveredMax(&g.Settings))
			gs.Store.DirtyBytes.Add(24)
		} else if g.SetsAsideDelayed(b.Ref(i)) {
			g.received(b.Base + uint64(i))
		}
	}
}

// parkSegment parks a segment's messages that expire up to a time, and records the next expiry in it. No
// dead letter is dated later than now.
func (gs *Set) parkSegment(g *Group, number uint64, upTo, now int64) {
	a, limit := gs.Audit(g), settings.ParkedUndeliveredMax(&g.Settings)
	gs.Fold(g)
	a.CatchUp()
	before, next, end := g.deadLetters, int64(order.Never), (number+1)<<segmentShift
	var b *block.Block
	for off := max(number<<segmentShift, g.NearestCursor()); off < end && (next == order.Never || g.Topic.ExpiresOutOfOrder()); off++ {
		b, off = a.firstLive(b, off)
		if b == nil || off >= end {
			break
		}
		i := uint32(off - b.Base)
		switch _, parks := g.expiryPolicyAt(b, i); {
		case !parks || b.Expiry(i) >= next || !g.Undelivered(b, i, a.Now) || !g.Reaches(b, i):
		case b.Expiry(i) > upTo:
			next = b.Expiry(i)
		default:
			gs.parkUndelivered(g, b, i, min(b.Expiry(i), now), limit)
		}
	}
	if i, found := g.parking.search(number); found {
		gs.parking.forget(g, g.parking.segments[i:i+1])
		g.parking.segments = slices.Delete(g.parking.segments, i, i+1)
	}
	g.dirty = true
	gs.noteExpiry(g, number, next)
	if g.deadLetters == before {
		return
	}
	gs.passParked(g, end)
	gs.RecheckWaiters(g) // an ordered key may be free
	// Evicted, a chunk needs one timer, and expires without being read.
	if c := g.chunk(end - 1); c != nil && !c.Evicted() && next == order.Never {
		gs.Pager.evict(c) // which counts its row as dirty
	} else {
		gs.Store.DirtyBytes.Add(int64(24 * (g.deadLetters - before)))
	}
	gs.Pager.Trim()
}

// passParked moves the group's cursor towards end, over the messages that it would not deliver.
func (gs *Set) passParked(g *Group, end uint64) {
	if g.cleanup.reopens() {
		return
	}
	a := gs.Audit(g)
	var last *block.Block
	var n uint32
	b, off := a.firstLive(nil, g.next)
	for left := 2 << segmentShift; b != nil && off < end && left > 0; left-- {
		i := uint32(off - b.Base)
		if l := g.Find(off); l == nil && g.Skips(b, i) == 0 || l != nil && l.consumer != 0 {
			break
		}
		last, n = b, i+1
		b, off = a.firstLive(b, off+1)
	}
	if last != nil {
		g.AdvanceIn(last, n)
	}
}

type dueSegment struct {
	segment
	group *Group
}

func sortDue(due []dueSegment) []dueSegment {
	slices.SortFunc(due, func(a, b dueSegment) int {
		return cmp.Or(cmp.Compare(a.expiry, b.expiry), byInc(a.group, b.group), cmp.Compare(a.number, b.number))
	})
	return due
}

// dueSegments returns the segments of all groups with an expiry up to a time, earliest first, and a lower bound
// on the later expiries.
func (gs *Set) dueSegments(upTo int64) (due []dueSegment, later int64) {
	gs.parking.reach(upTo)
	later = gs.parking.beyond
	for ref, expiry := range gs.parking.near {
		if expiry <= upTo {
			due = append(due, dueSegment{segment{ref.number, expiry}, ref.group})
		} else {
			later = min(later, expiry)
		}
	}
	return sortDue(due), later
}

// earlyStart returns when parking must begin so that no log entry gets more than its share of the sorted
// segments, or order.Never if one entry can take them all.
func earlyStart(due []dueSegment) int64 {
	start := int64(order.Never)
	for i := segmentsPerEntry; i < len(due); i++ {
		start = min(start, due[i].expiry-min(int64(i)*segmentLead, leadMax))
	}
	return start
}

// ParkExpiring parks the undelivered messages that expire up to a time. Call it before the cluster time moves there.
func (gs *Set) ParkExpiring(upTo int64) {
	gs.countUnclaimed(upTo)
	if upTo < gs.parking.next {
		return
	}
	due, _ := gs.dueSegments(upTo)
	for _, s := range due {
		gs.parkSegment(s.group, s.number, upTo, upTo)
	}
}

// ParkAhead does one log entry's share of the work that keeps ParkExpiring short and complete: it scans
// backlogs for their expiries, and parks early if many are close.
func (gs *Set) ParkAhead() {
	now := gs.Store.Stamp.Cluster
	if now < gs.parking.next {
		return
	}
	unread := gs.readExpiries()
	due, later := gs.dueSegments(now + 2*leadMax)
	next := earlyStart(due)
	if next <= now {
		for _, s := range due[:segmentsPerEntry] {
			gs.parkSegment(s.group, s.number, s.expiry+earlySpan, now)
		}
	}
	if len(due) > 0 {
		next = min(next, due[0].expiry)
	}
	if later != order.Never {
		next = min(next, later-leadMax)
	}
	gs.parking.next = next
	if unread {
		gs.parking.next = now
	}
}

// readExpiries continues the scans of rereadExpiries, and reports whether work remains.
func (gs *Set) readExpiries() bool {
	for left := segmentsPerEntry; len(gs.parking.reading) > 0; gs.parking.reading = gs.parking.reading[1:] {
		g := gs.parking.reading[0]
		for p, a := g.parking, gs.Audit(g); p.unread < p.unreadEnd; left-- {
			if left == 0 {
				return true
			}
			b, off := a.firstLive(nil, p.unread)
			p.unread, g.dirty = (off>>segmentShift+1)<<segmentShift, true
			switch {
			case b == nil || g.Topic.ExpiresOutOfOrder() || gs.Store.Level < feature.Level10:
				gs.parkSegment(g, off>>segmentShift, a.Now, a.Now)
			case b.Expiry(uint32(off-b.Base)) == order.Never:
				p.unread = p.unreadEnd
			default:
				gs.noteExpiry(g, off>>segmentShift, b.Expiry(uint32(off-b.Base)))
			}
		}
	}
	return false
}

// JumpLimit returns the time up to which the virtual clock can move in one step without giving ParkExpiring
// more than one entry's share of work, or outrunning the checkpoints that copy the dead letters.
func (gs *Set) JumpLimit() int64 {
	var all []dueSegment
	for _, g := range gs.parking.groups {
		if g.parking.unread < g.parking.unreadEnd {
			return 0
		}
		for _, s := range g.parking.segments {
			all = append(all, dueSegment{s, g})
		}
	}
	start := earlyStart(sortDue(all))
	if start != order.Never && gs.Store.CopiesDue() {
		return 0
	}
	return start
}

// BeforeParking returns the latest time up to now at which the group has no message left to park. At a
// later time a query would find that message neither ready nor parked.
func (g *Group) BeforeParking(now int64) int64 {
	if g.parking != nil {
		for _, s := range g.parking.segments {
			now = min(now, s.expiry-1)
		}
	}
	return now
}
