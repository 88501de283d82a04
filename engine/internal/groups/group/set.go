package group

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/rate"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Set holds a shard's consumer groups, and what they share: the memory budget, the limit on leases and the long polls' timers.
type Set struct {
	Store  *store.Store
	Topics *topic.Set
	// keepsAcknowledged reports whether DropAcknowledged is suspended for a topic.
	keepsAcknowledged func(topic string) bool

	All        []*Group // indexed by Group.number; nil where a group was deleted
	freeGroups []uint64 // free indexes in All, left by deleted groups
	// removedGroups lists the deleted groups, as (topic, group) numbers, whose rows the next checkpoint deletes.
	removedGroups [][2]uint64
	keyRated      []*Group // the groups with a key rate, sorted by Inc
	sweeping      []*Group // includes the groups with a scheduled sweep, sorted by Inc
	cleaning      []*Group // the groups with a cleanup, sorted by Inc
	announcing    []*Group // the groups with a deadLetterTopic, sorted by Inc
	parking       parkingSchedule
	unclaimed     order.Timers // the topics by UnclaimedAt, with their numbers as offsets
	large         largeGroups
	keyCache      any
	slots         slotPool
	Pager         pager
	Limit         shardLimit
	Past          pastLeases
	due           order.Timers // groups with long polls, by the time at which a message next becomes deliverable
	foldAt        int          // index in All of the group whose expired leases the next log entry cleans up

	// These limits are constants, except in tests.
	UnackedMax, ValkeyMax, ConsumersMax int
	SharedUndeliveredMax                uint64

	// The following fields are reused by each log entry.

	done    []doneNote // the messages acknowledged in topics that delete acknowledged messages
	touched []*Group   // the groups whose long polls have to be checked
}

// NewSet returns an empty set with the default limits.
func NewSet(ts *topic.Set, keepsAcknowledged func(topic string) bool) *Set {
	return &Set{Store: ts.Store, Topics: ts, keepsAcknowledged: keepsAcknowledged, parking: newParkingSchedule(),
		Limit:      shardLimit{Allowance: limits.UnsettledAlways, Limit: limits.UnsettledPerShardMax},
		UnackedMax: limits.UnsettledPerGroupMax, ValkeyMax: limits.UnsettledPerValkeyGroupMax, ConsumersMax: limits.ConsumersPerGroupMax,
		SharedUndeliveredMax: limits.ParkedUndeliveredSharedBytes}
}

// Reset forgets all groups.
func (gs *Set) Reset() {
	gs.sweeping, gs.cleaning, gs.announcing = nil, nil, nil
	gs.keyCache = nil
	gs.large.clear()
	gs.All, gs.removedGroups, gs.freeGroups, gs.touched = nil, nil, nil, nil
	gs.Limit.Held, gs.Limit.leases, gs.Limit.Full = 0, 0, false
	gs.slots, gs.Pager = slotPool{}, pager{gs: gs}
	gs.Past = pastLeases{stamp: &gs.Store.Stamp, Last: make([]PastLease, pastLeasesMax)}
	gs.due, gs.foldAt, gs.keyRated, gs.parking, gs.unclaimed = nil, 0, nil, newParkingSchedule(), nil
}

// Begin starts a log entry: it clears the lists of acknowledged messages and of groups whose long polls must be rechecked.
func (gs *Set) Begin() { gs.touched, gs.done = gs.touched[:0], gs.done[:0] }

// List holds the groups of one topic.
type List struct {
	ByName  map[string]*Group
	ByInc   map[uint64]*Group
	Waiting []*Group // the groups with long polls
	Keyed   []*Group // the groups that deliver by key
	parking []*Group // the groups that park undelivered messages
	// settingAside includes the groups that set messages aside, sorted by Inc.
	settingAside []*Group
}

// noGroups is the shared, read-only List of every topic that has never had a group.
var noGroups List

// Of returns the groups of a topic.
func Of(t *topic.Topic) *List {
	if groups, ok := t.Attached().(*List); ok {
		return groups
	}
	return &noGroups
}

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

// add registers g with its topic and with the shard's pager, limit and list of groups.
func (gs *Set) add(t *topic.Topic, g *Group) {
	if t.Attached() == nil {
		t.Attach(&List{ByName: make(map[string]*Group), ByInc: make(map[uint64]*Group)})
	}
	Of(t).ByName[g.Name] = g
	Of(t).ByInc[g.Inc] = g
	g.pool, g.shard, g.past, g.level = &gs.slots, &gs.Limit, &gs.Past, &gs.Store.Level
	g.pager, g.shift, g.fork = &gs.Pager, gs.chunkShift(), gs.Store.Fork
	g.Turns.of.Pool, g.Turns.unsaved.Pool = gs.Store.Spill, gs.Store.Spill
	g.keyRates.UsePool(gs.Store.Spill)
	gs.Limit.Held += g.Unacked()
	g.rekey(&proto.GroupSettings{})
	g.listAside()
	gs.listSweeping(g)
	gs.listCleaning(g)
	gs.listKeyRated(g, g.keyRates.Limit().Enabled())
	setListed(&gs.announcing, g, g.notices.enabled)
	gs.setParking(g, g.parking)
	if n := len(gs.freeGroups); n > 0 {
		g.number = gs.freeGroups[n-1]
		gs.freeGroups = gs.freeGroups[:n-1]
		gs.All[g.number] = g
		return
	}
	g.number = uint64(len(gs.All))
	gs.All = append(gs.All, g)
}

// addNew is add for a group that a command creates.
func (gs *Set) addNew(t *topic.Topic, g *Group) {
	gs.add(t, g)
	if gs.Store.Level >= feature.Level10 {
		t.SetUnclaimedAt(0)
		gs.updateParking(g, &g.policies)
	}
}

// setListed adds g to a list that is sorted by Inc, or removes it.
func setListed(list *[]*Group, g *Group, listed bool) {
	switch i, found := slices.BinarySearchFunc(*list, g, byInc); {
	case listed && !found:
		*list = slices.Insert(*list, i, g)
	case found && !listed:
		*list = slices.Delete(*list, i, i+1)
	}
}

// Ensure returns the group, creating it if needed, or the error code that prevents its creation.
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
	gs.replaceUnrouted(t)
	gs.Store.Incarnations++
	g := New(t, string(name), gs.Store.Incarnations)
	if latest {
		g.lastID, g.next = t.LastID(), t.Next()
	}
	g.dirty = true
	gs.addNew(t, g)
	gs.Audit(g).resetLedger()
	g.recordStart()
	if gs.Store.Level >= feature.Level2 {
		gs.Topics.MarkMetadataChanged(t)
	}
	gs.Store.DirtyBytes.Add(int64(len(name)) + 64)
	return g, errs.OK
}

// CreateForStream creates the group of an XGROUP CREATE command. Its name must be free.
func (gs *Set) CreateForStream(t *topic.Topic, c *proto.StreamGroup) error {
	gs.replaceUnrouted(t)
	gs.Store.Incarnations++
	g := New(t, c.Group, gs.Store.Incarnations)
	g.valkey, g.dirty = true, true
	gs.addNew(t, g)
	gs.Topics.MarkStreamed(t)
	gs.Store.DirtyBytes.Add(int64(len(c.Group)) + 64)
	defer g.recordStart()
	return gs.SetID(g, c)
}

// SkipEpochs advances every group's epoch past those that lost log entries may have used.
func (gs *Set) SkipEpochs() {
	for _, g := range gs.All {
		if g != nil {
			g.epoch += store.RecoverySkip
			g.dirty = true
		}
	}
}

// FoldNextGroup cleans up expired state in one group per log entry, round-robin, so that idle groups also release memory.
func (gs *Set) FoldNextGroup() {
	if len(gs.All) == 0 {
		return
	}
	if gs.foldAt >= len(gs.All) {
		gs.foldAt = 0
	}
	if g := gs.All[gs.foldAt]; g != nil {
		g.Fold(gs.Store.Stamp.Cluster, limits.FoldPerCommandMax)
		gs.Weigh(g)
	}
	gs.foldAt++
}

// Drop deletes a group. It wakes this node's waiting receives, so that they retry on a new group of the same name.
func (gs *Set) Drop(g *Group) {
	gs.wakeWaiters(g)
	g.hasWaiters = false
	Of(g.Topic).Waiting = slices.DeleteFunc(Of(g.Topic).Waiting, func(o *Group) bool { return o == g })
	delete(Of(g.Topic).ByName, g.Name)
	delete(Of(g.Topic).ByInc, g.Inc)
	Of(g.Topic).settingAside = slices.DeleteFunc(Of(g.Topic).settingAside, func(o *Group) bool { return o == g })
	g.roster.unswept = 0
	gs.dropCleanup(g)
	g.unkeepAll()
	g.unkey()
	g.dropClaims()
	g.keyRates.SetLimit(rate.Limit{})
	gs.listKeyRated(g, false)
	setListed(&gs.announcing, g, false)
	gs.setParking(g, nil)
	gs.large.list(g, listing{})
	gs.Pager.forget(g)
	gs.Topics.MarkMetadataChanged(g.Topic)
	gs.touched = slices.DeleteFunc(gs.touched, func(o *Group) bool { return o == g })
	gs.All[g.number] = nil
	gs.Limit.Held -= g.Unacked()
	gs.Limit.leases -= g.inflight
	g.shard = &shardLimit{}
	gs.freeGroups = append(gs.freeGroups, g.number)
	gs.Topics.ScheduleDrop(g.Topic)
	gs.removedGroups = append(gs.removedGroups, [2]uint64{g.Topic.Inc, g.Inc})
}
