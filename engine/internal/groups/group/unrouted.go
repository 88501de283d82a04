package group

import (
	"cmp"
	"math"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/internal/errs"
)

// Unrouted gives a topic without a group inventory.UnroutedGroup just before the first of its messages expires, because
// only a group keeps dead letters and counts losses. A Valkey stream needs no group.
//
// The group must scan the backlog before then, so it is created earlier if that takes several log entries. The topic's
// UnclaimedAt then remains, as the time at which the rest of the scan can no longer wait.
type Unrouted struct {
	gs *Set
	// timers has the topics by dueAt, with their numbers as offsets. Those that are too early are set again.
	timers order.Timers
}

// Of returns a topic's inventory.UnroutedGroup, or nil. A group of that name is an ordinary one once it has had a
// consumer or a subscription.
func (u *Unrouted) Of(t *topic.Topic) *Group {
	g := Of(t).ByName[inventory.UnroutedGroup]
	if g == nil || !g.Rules().HasRosters || len(Of(t).ByName) > 1 || g.Leases.delivered > 0 || g.Stream.valkey ||
		g.Override != (OverrideState{}) {
		return nil
	}
	return g
}

// succeed returns a topic's new group. The first real one continues inventory.UnroutedGroup, with its dead letters and
// its count of losses, and continued is then set. Any other is for the caller to pass to addNew.
func (u *Unrouted) succeed(t *topic.Topic, name string) (g *Group, continued bool) {
	g = u.Of(t)
	if g == nil {
		return u.gs.create(t, name), false
	}
	if !g.Rules().KeepsForFirstGroup {
		u.gs.Drop(g)
		return u.gs.create(t, name), false
	}
	t.SetUnclaimedAt(0)
	g.Cleanup.Finish()
	g.Fold()
	g.Audit().CatchUp()
	g.Polls.wake()
	delete(Of(t).ByName, g.Name)
	g.Name, Of(t).ByName[name] = name, g
	g.applySettings(new(proto.GroupSettings))
	g.RaiseVersion()
	g.grow(len(name))
	u.gs.Topics.MarkMetadataChanged(t)
	return g, true
}

// Create gives the group to a topic, unless that has one by now.
func (u *Unrouted) Create(name string) errs.Code {
	t := u.gs.Topics.ByName[name]
	switch {
	case t == nil:
		return errs.TopicNotFound
	case len(Of(t).ByName) > 0 && Of(t).ByName[inventory.UnroutedGroup] == nil:
		return errs.GroupNotFound
	}
	_, code := u.gs.Ensure(t, []byte(inventory.UnroutedGroup), false)
	return code
}

func (u *Unrouted) awaitsGroup(t *topic.Topic) bool {
	st := u.gs.Store
	return len(Of(t).ByInc) == 0 && st.Rules().CountsLossesWithoutGroup && !t.Usage().Streamed && !st.Hidden(t.Name)
}

// noteAppended follows the append of messages from an offset on.
func (u *Unrouted) noteAppended(t *topic.Topic, from uint64) {
	lead := u.lead(t)
	if lead > 0 && from>>segmentShift != t.Next()>>segmentShift {
		u.schedule(t)
	}
	if !u.awaitsGroup(t) {
		return
	}
	first := int64(order.Never)
	for off := from; off < t.Next(); {
		b, i, err := u.gs.Topics.BlockAt(t, nil, off)
		store.MustRead(err)
		for ; i < b.Count; i, off = i+1, off+1 {
			first = min(first, b.Expiry(i))
		}
	}
	// A group that exists now notes these messages as they are appended, so they do not shorten the time for its scan.
	if lead > 0 && first-lead <= u.gs.Store.Stamp.Cluster {
		u.create(t)
	} else {
		u.expectGroupBy(t, first)
	}
}

// noteStored is noteAppended for the messages from before the rule CountsLossesWithoutGroup.
func (u *Unrouted) noteStored(t *topic.Topic) {
	if !u.awaitsGroup(t) {
		return
	}
	b, i, err := u.gs.Topics.FirstLive(t, nil, 0, u.gs.Store.Stamp.Cluster, false)
	store.MustRead(err)
	if b != nil {
		u.expectGroupBy(t, b.Expiry(i))
	}
}

func (u *Unrouted) expectGroupBy(t *topic.Topic, expiry int64) {
	if expiry < cmp.Or(t.UnclaimedAt(), order.Never) {
		t.SetUnclaimedAt(expiry)
		u.schedule(t)
	}
}

// scanLead is the time in ms allowed for scanning a segment. It leaves room for the scans of a few other groups.
const scanLead = 4 * segmentLead

// lead returns how long before its first expiry a topic gets the group.
func (u *Unrouted) lead(t *topic.Topic) int64 {
	if len(Of(t).ByInc) > 0 || !u.gs.Store.Rules().KeepsForFirstGroup {
		return 0
	}
	return max(int64(t.Next()>>segmentShift-t.First()>>segmentShift)-segmentsPerEntry, 0) * scanLead
}

// dueAt returns when createDue has work for a topic that has an UnclaimedAt. Whatever makes that earlier must call
// schedule, or a node that has restarted would act before the others.
func (u *Unrouted) dueAt(t *topic.Topic) int64 { return t.UnclaimedAt() - u.lead(t) }

func (u *Unrouted) schedule(t *topic.Topic) {
	if len(u.timers) > 2*len(u.gs.Topics.ByInc)+64 {
		u.load()
	} else if t.UnclaimedAt() != 0 {
		u.timers.Push(order.Timer{At: u.dueAt(t), Off: t.Inc})
	}
}

// load sets the timers of all topics anew.
func (u *Unrouted) load() {
	u.timers = nil
	for _, t := range u.gs.Topics.ByInc { // the timers differ, so map order does not matter
		if t.UnclaimedAt() != 0 {
			u.timers.Push(order.Timer{At: u.dueAt(t), Off: t.Inc})
		}
	}
}

func (u *Unrouted) next() int64 {
	if len(u.timers) == 0 {
		return order.Never
	}
	return u.timers[0].At
}

// createDue creates the groups that count what expires up to a time, and completes their scans. Call it before the
// cluster time moves there.
func (u *Unrouted) createDue(upTo int64) {
	for u.timers.Due(upTo) {
		timer := u.timers[0]
		u.timers.Pop()
		switch t := u.gs.Topics.ByInc[timer.Off]; {
		case t == nil || t.UnclaimedAt() == 0:
		case timer.At != u.dueAt(t):
			u.schedule(t)
		case u.awaitsGroup(t) && u.hasLive(t):
			u.create(t)
		default:
			t.SetUnclaimedAt(0)
			if g := Of(t).ByName[inventory.UnroutedGroup]; g != nil && g.DeadLetters.parking != nil && g.Rules().KeepsForFirstGroup {
				u.gs.Parking.readGroup(g, new(math.MaxInt))
			}
		}
	}
}

func (u *Unrouted) hasLive(t *topic.Topic) bool {
	b, _, err := u.gs.Topics.FirstLive(t, nil, 0, u.gs.Store.Stamp.Cluster, false)
	store.MustRead(err)
	return b != nil
}

func (u *Unrouted) create(t *topic.Topic) {
	scanBy := t.UnclaimedAt()
	u.gs.Ensure(t, []byte(inventory.UnroutedGroup), false) // which resets that
	if u.gs.Store.Rules().KeepsForFirstGroup {
		t.SetUnclaimedAt(scanBy)
		u.schedule(t)
	}
}
