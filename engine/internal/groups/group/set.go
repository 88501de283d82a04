package group

import (
	"math"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/internal/groups/rate"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Set holds a shard's groups, and what they share: memory, the limit on leases, and the work at the end of a log entry.
type Set struct {
	Store  *store.Store
	Topics *topic.Set

	All  []*Group // by Group.number; nil where a group was deleted
	free []uint64 // those indexes
	// removed lists the deleted groups, as numbers of topic and group, whose rows the next checkpoint deletes.
	removed [][2]uint64

	Pager    unacked.Pager
	Limit    ShardLimit
	Past     PastLeases
	Large    LargeGroups
	Parking  ParkingSchedule
	Unrouted Unrouted
	Drops    Drops

	// These have the groups with a key rate or key settings, a cleanup and a deadLetterTopic. sweeping includes those with a sweep.
	keyRated, cleaning, announcing, sweeping groupList
	// due has the timers of Polls.RecheckAt, and rechecked the groups of the current entry's calls of Polls.Recheck.
	due       order.Timers
	rechecked []*Group
	foldAt    int // the index in All of the group that the next entry folds
	keyCache  any

	// These limits are constants, except in tests.
	UnackedMax, ValkeyMax, ConsumersMax, KeySettingsMax             int
	UndeliveredMax, SharedUndeliveredMax, SharedUndeliveredCountMax uint64
	// spareRoom is how many more bytes of dead letters that were never delivered the disks have room for. It is local.
	spareRoom atomic.Uint64
}

// NewSet returns an empty set with the default limits. keepsAcknowledged reports whether DropAcknowledged is suspended
// for a topic.
func NewSet(ts *topic.Set, keepsAcknowledged func(topic string) bool) *Set {
	gs := &Set{Store: ts.Store, Topics: ts,
		Limit:      ShardLimit{Allowance: limits.UnsettledAlways, Limit: limits.UnsettledPerShardMax},
		UnackedMax: limits.UnsettledPerGroupMax, ValkeyMax: limits.UnsettledPerValkeyGroupMax,
		ConsumersMax: limits.ConsumersPerGroupMax, SharedUndeliveredMax: limits.ParkedUndeliveredSharedBytes,
		UndeliveredMax: limits.ParkedUndeliveredBytesDefault, SharedUndeliveredCountMax: limits.ParkedUndeliveredSharedMax,
		KeySettingsMax: limits.KeySettingsPerGroupMax}
	gs.spareRoom.Store(math.MaxInt64)
	gs.Pager.Reset(gs.Store)
	gs.Large.gs, gs.Unrouted.gs, gs.Parking = gs, gs, newParkingSchedule(gs)
	gs.Drops = Drops{gs: gs, suspended: keepsAcknowledged}
	return gs
}

// Reset forgets all groups.
func (gs *Set) Reset() {
	gs.All, gs.free, gs.removed = nil, nil, nil
	gs.Pager.Reset(gs.Store)
	gs.Large.clear()
	gs.Limit.Full, gs.Past = false, PastLeases{Last: make([]PastLease, pastLeasesMax)}
	gs.Parking, gs.Unrouted.timers = newParkingSchedule(gs), nil
	gs.keyRated, gs.cleaning, gs.announcing, gs.sweeping = nil, nil, nil, nil
	gs.due, gs.rechecked, gs.foldAt, gs.keyCache = nil, nil, 0, nil
}

// Begin starts a log entry.
func (gs *Set) Begin() { gs.rechecked, gs.Drops.done = gs.rechecked[:0], gs.Drops.done[:0] }

// each yields the groups in an order that differs between nodes.
func (gs *Set) each(yield func(*Group) bool) {
	for _, g := range gs.All {
		if g != nil && !yield(g) {
			return
		}
	}
}

// Announcing returns the groups that have a deadLetterTopic, sorted by Inc.
func (gs *Set) Announcing() []*Group { return gs.announcing }

// Find returns a group, or TopicNotFound or GroupNotFound.
func (gs *Set) Find(topic, name string) (*Group, errs.Code) {
	t := gs.Topics.ByName[topic]
	if t == nil {
		return nil, errs.TopicNotFound
	}
	g := Of(t).ByName[name]
	if g == nil {
		return nil, errs.GroupNotFound
	}
	return g, errs.OK
}

// add lists a group in the set and with its topic.
func (gs *Set) add(g *Group) {
	t := g.Topic
	if t.Attached() == nil {
		t.Attach(&List{ByName: make(map[string]*Group), ByInc: make(map[uint64]*Group)})
	}
	Of(t).ByName[g.Name], Of(t).ByInc[g.Inc] = g, g
	g.Rates.keys.UsePool(gs.Store.Spill)
	g.Keys.configure(&proto.GroupSettings{})
	g.Deployments.list()
	gs.sweeping.put(g, g.Deployments.roster.unswept > 0)
	gs.cleaning.put(g, g.Cleanup.Active())
	g.Rates.list()
	gs.announcing.put(g, g.DeadLetters.announces)
	gs.Parking.set(g, g.DeadLetters.parking)
	if n := len(gs.free); n > 0 {
		g.number, gs.free = gs.free[n-1], gs.free[:n-1]
		gs.All[g.number] = g
		return
	}
	g.number = uint64(len(gs.All))
	gs.All = append(gs.All, g)
}

// create returns a group for a command to fill in and to pass to addNew.
func (gs *Set) create(t *topic.Topic, name string) *Group {
	gs.Store.Incarnations++
	g := gs.New(t, name, gs.Store.Incarnations)
	g.dirty = true
	g.grow(len(name) + 64)
	return g
}

func (gs *Set) addNew(g *Group) {
	gs.add(g)
	if g.Rules().CountsLossesWithoutGroup {
		g.Topic.SetUnclaimedAt(0)
	}
	if g.Rules().KeepsDeadLettersByDefault {
		g.DeadLetters.updateParking(&g.Policies)
	}
}

// Ensure returns a group, creating it if need be, or the error that prevents that.
func (gs *Set) Ensure(t *topic.Topic, name []byte, latest bool) (*Group, errs.Code) {
	if g := Of(t).ByName[string(name)]; g != nil {
		return g, errs.OK
	}
	if len(name) == 0 || len(name) > limits.KeyBytesMax {
		return nil, errs.InvalidName
	}
	if len(Of(t).ByName) >= limits.GroupsPerTopicMax {
		return nil, errs.TooManyGroups
	}
	g, continued := gs.Unrouted.succeed(t, string(name))
	if continued {
		if latest {
			store.MustRead(g.Seek(&proto.Start{Kind: proto.StartEnd}, true))
		}
		return g, errs.OK
	}
	if latest {
		g.Cursors.MoveTo(t.Next())
		g.Cursors.SetLastID(t.LastID())
	}
	gs.addNew(g)
	g.Audit().resetLedger()
	g.Losses.recordStart()
	if g.Rules().NewGroupChangesTopic {
		gs.Topics.MarkMetadataChanged(t)
	}
	return g, errs.OK
}

// CreateForStream creates the group of an XGROUP CREATE command. Its name must be free.
func (gs *Set) CreateForStream(t *topic.Topic, c *proto.StreamGroup) error {
	g, continued := gs.Unrouted.succeed(t, c.Group)
	g.Stream.valkey = true
	if !continued {
		gs.addNew(g)
	}
	gs.Topics.MarkStreamed(t)
	defer g.Losses.recordStart()
	return g.Stream.SetID(c)
}

// Drop deletes a group. It wakes this node's long polls, so that they retry on a new group of the same name.
func (gs *Set) Drop(g *Group) {
	g.Polls.wake()
	g.Polls.waited, g.Deployments.roster.unswept = false, 0
	list := Of(g.Topic)
	delete(list.ByName, g.Name)
	delete(list.ByInc, g.Inc)
	list.Waiting, gs.rechecked = without(list.Waiting, g), without(gs.rechecked, g)
	list.settingAside.put(g, false)
	gs.keyRated.put(g, false)
	gs.announcing.put(g, false)
	gs.Parking.set(g, nil)
	if g.Rules().KeepsForFirstGroup {
		g.Topic.SetUnclaimedAt(0)
	}
	gs.Large.list(g, listing{})
	g.Cleanup.drop()
	g.Keys.stop()
	g.KeySettings.clear()
	g.Delayed.clear()
	g.Leases.dropClaims()
	g.Rates.keys.SetLimit(rate.Limit{})
	g.Unacked.Close()
	gs.Topics.MarkMetadataChanged(g.Topic)
	gs.Topics.ScheduleDrop(g.Topic)
	gs.All[g.number], gs.free = nil, append(gs.free, g.number)
	gs.removed = append(gs.removed, [2]uint64{g.Topic.Inc, g.Inc})
}

// NoteAppended lets a topic's groups note the expiries of the messages that it has just appended, from an offset on,
// and set some aside.
func (gs *Set) NoteAppended(t *topic.Topic, from uint64) {
	if gs.Store.Fork != nil { // the entry that commits a script appends them again
		return
	}
	gs.Unrouted.noteAppended(t, from) // it can create a group
	gs.Parking.noteAppended(t, from)
	for _, g := range slices.Backward(Of(t).cancelling) { // g may leave the list
		g.Delayed.noteAppended(from)
	}
	for _, g := range Of(t).settingAside {
		g.Deployments.noteAppended(from)
	}
}

// SkipEpochs advances every group's epoch past those that lost log entries may have used.
func (gs *Set) SkipEpochs() {
	for g := range gs.each {
		g.Leases.skipEpochs()
	}
}

// FoldNextGroup folds a little of one group for each log entry, in turn, so that idle groups release memory too.
func (gs *Set) FoldNextGroup() {
	if len(gs.All) == 0 {
		return
	}
	if gs.foldAt >= len(gs.All) {
		gs.foldAt = 0
	}
	if g := gs.All[gs.foldAt]; g != nil {
		g.Unacked.Fold(g.now(), limits.FoldPerCommandMax)
		gs.Large.Weigh(g)
	}
	gs.foldAt++
}
