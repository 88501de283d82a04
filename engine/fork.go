package engine

import (
	"maps"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// fork runs stream commands on private copies of an engine's topics and groups, using the engine's own appliers and queries. It
// behaves like one log entry that is never finished: new messages stay in the open blocks and nothing is stored. Existing blocks are
// read from the source engine's store.
//
// Its methods need at least a read lock on the source. Once the fork is outdated, only release may be called, because the copies share
// memory with the source.
type fork struct {
	store.ForkReads
	scratch *shardState
	source  *shardState
	// began is the source's applied index when the fork was made.
	began uint64
	// origins has the origin of each copied topic, and groups lists the copied groups.
	origins map[*topic.Topic]*topicOrigin
	groups  []groupOrigin
}

// topicOrigin is the source of a copied topic, and its state at the copy.
type topicOrigin struct {
	source         *topic.Topic
	changed, first uint64
	// copies counts the groups that were copied.
	copies int
	// removed is set once the fork has removed entries. Groups that were not yet copied have missed that removal.
	removed bool
}

// groupOrigin is the source of a copied group, and its version at the copy.
type groupOrigin struct {
	source  *group
	version uint64
}

// forkNumbers is a fork's log index and the base of its incarnation and upload numbers. It exceeds all real ones. A leader has applied
// every entry whose rows are in its store, so a fork has no later rows to hide (rule 16(a)).
const forkNumbers = 1 << 60

func newFork(source *shardState) *fork {
	sh := newShard(source.Config)
	f := &fork{scratch: sh, source: source, began: source.Index, origins: map[*topic.Topic]*topicOrigin{}}
	sh.Config.OnFatal, sh.Gen, sh.DB, sh.Packs = nil, source.Gen, source.DB, source.Packs
	sh.Fork, sh.Applying, sh.Keyspace.mirroring = &f.ForkReads, true, true
	sh.Index, sh.Incarnations, sh.Level, sh.Secret, sh.Walls = forkNumbers, forkNumbers, source.Level, source.Secret, source.Walls
	sh.Topics.InitCopy(source.Topics)
	sh.Groups.initCopy(source.Groups)
	return f
}

// initCopy prepares an empty set for copies of the groups in source.
func (gs *groupState) initCopy(source *groupState) {
	gs.pager.gs, gs.past.stamp = gs, &gs.Stamp
	gs.crowd, gs.unsettledMax, gs.valkeyMax, gs.consumersMax = source.crowd, source.unsettledMax, source.valkeyMax, source.consumersMax
}

// release stops sharing chunks with the source's groups.
func (f *fork) release() {
	for _, g := range f.groups {
		if f.copied(g.source) {
			g.source.borrower = nil
		}
	}
}

// outdated reports whether the source has changed a topic or group that the fork copied.
func (f *fork) outdated() bool {
	for _, o := range f.origins {
		if o.source.Changed != o.changed || o.source.First != o.first {
			return true
		}
	}
	return len(f.groups) > 0 && f.source.Groups.crowd.full != f.scratch.Groups.crowd.full ||
		slices.ContainsFunc(f.groups, func(g groupOrigin) bool { return g.source.version != g.version })
}

// begin prepares for a script command that runs at now. The fork's clock never lags the source's, because the source may already have
// folded groups and deleted expired blocks up to its own time.
func (f *fork) begin(now proto.Stamp) {
	sh, applied := f.scratch, f.source.Stamp
	sh.ScriptTime, sh.Stamp = now, proto.Stamp{Cluster: max(now.Cluster, applied.Cluster), Wall: max(now.Wall, applied.Wall)}
	f.ForkReads = store.ForkReads{Now: sh.Stamp.Cluster, Values: f.Values[:0], Until: order.Never}
}

// topic returns the fork's copy of the named topic, copying it on first use. The topic must exist in the fork or the source.
func (f *fork) topic(name string) (*topic.Topic, error) {
	t := f.scratch.Topics.ByName[name]
	if t == nil {
		var err error
		source := f.source.Topics.ByName[name]
		if t, err = f.scratch.Topics.Clone(f.source.Topics, source); err != nil {
			return nil, err
		}
		f.origins[t] = &topicOrigin{source: source, changed: source.Changed, first: source.First}
	}
	if o := f.origins[t]; o != nil { // refresh the fields that change with every entry and checkpoint
		t.ShareBlocks(o.source)
	}
	return t, nil
}

// uncopied counts the topic's groups that have not been copied from the source.
func (f *fork) uncopied(t *topic.Topic) int {
	if o := f.origins[t]; o != nil {
		return len(groupsOf(o.source).groups) - o.copies
	}
	return 0
}

func (f *fork) copied(source *group) bool {
	return source.borrower != nil && source.borrower.fork == &f.ForkReads
}

// copyEarlyFor is how long, in milliseconds, forks keep copying a group before removals after a script used it following a removal.
const copyEarlyFor = 60_000

// copyGroup copies the named group, if the source has it. It returns false if the fork has already removed entries without that group.
//
// Removing entries can change every group of a topic, but most scripts that trim a stream never use its groups, and should neither pay
// for copies nor conflict with consumers. A group is therefore copied before a removal only if a recent script used it after a
// removal. The first such script is rerun.
func (f *fork) copyGroup(t *topic.Topic, name string) (ok bool, err error) {
	o := f.origins[t]
	if o == nil || groupsOf(o.source).groups[name] == nil {
		return true, nil
	}
	source := groupsOf(o.source).groups[name]
	if o.removed {
		source.copyEarly = f.scratch.Stamp.Cluster + copyEarlyFor
	}
	if f.copied(source) || o.removed {
		return f.copied(source), nil
	}
	g, err := f.scratch.Groups.clone(t, source)
	if err == nil {
		source.borrower, f.groups = g, append(f.groups, groupOrigin{source, source.version})
		o.copies++
	}
	return true, err
}

// copyGroups calls copyGroup for every group of the topic if all is set, and otherwise for those marked for copying before a removal.
func (f *fork) copyGroups(t *topic.Topic, all bool) (ok bool, err error) {
	o := f.origins[t]
	if o == nil || o.removed && !all {
		return true, nil
	}
	ok = true
	for name, source := range groupsOf(o.source).groups {
		if all || source.copyEarly > f.scratch.Stamp.Cluster {
			inTime, err := f.copyGroup(t, name)
			if err != nil {
				return false, err
			}
			ok = ok && inTime
		}
	}
	return ok, nil
}

// clone copies a group. The chunks' entries are shared with the source, copy-on-write.
func (gs *groupState) clone(t *topic.Topic, source *group) (*group, error) {
	gs.RowBuf = source.appendRow(gs.RowBuf[:0])
	g, err := parseGroup(t, source.inc, gs.RowBuf)
	if err != nil {
		return nil, err
	}
	gs.add(t, g)
	groupsOf(t).keyed = nil // no stream command reads the index of a keyed group, so XADD must not build it
	g.live, g.ahead, g.inflight, g.parkedCount, g.settled = source.live, source.ahead, source.inflight, source.parkedCount, source.settled
	g.indexed, g.noteBytes, g.kept, g.cur = source.indexed, source.noteBytes, maps.Clone(source.kept), source.cur
	g.leaseEnds, g.pending = slices.Clone(source.leaseEnds), slices.Clone(source.pending)
	g.ready, g.expiring = slices.Clone(source.ready), slices.Clone(source.expiring)
	consumers := make([]consumer, 0, len(source.byNum))
	for _, c := range source.byNum {
		consumers = append(consumers, *c)
		g.addConsumer(&consumers[len(consumers)-1])
	}
	chunks := make([]chunk, len(source.order))
	g.order, g.chunks = slices.Clone(source.order), make(map[uint64]*chunk, len(chunks))
	for i, key := range g.order {
		c := &chunks[i]
		*c = *source.chunks[key]
		c.group, c.older, c.newer, c.cost, g.chunks[key] = g, nil, nil, 0, c
		if c.borrowed = !c.evicted(); c.borrowed {
			c.dirty = true // if the fork evicts it, the store may have another row by the time it is read back
			gs.pager.link(c)
		}
	}
	return g, nil
}

// own copies a resident chunk's entries if they are shared with a fork's source. Call it before accessing them.
func (c *chunk) own() *chunk {
	if c.borrowed {
		c.slots, c.notes, c.borrowed = slices.Clone(c.slots), maps.Clone(c.notes), false
	}
	return c
}

// beforeFold gives a fork its own copy of the chunk at off before the source folds an entry in it. Folding is the only change to a
// group that does not invalidate the fork.
func (g *group) beforeFold(off uint64) {
	if g.borrower == nil {
		return
	}
	if c := g.borrower.chunk(off); c != nil {
		c.own()
	}
}

// observe records that the fork's running command depends on l staying in the pending list.
func (g *group) observe(l *lease) {
	if g.fork == nil {
		return
	}
	g.fork.Observed++
	if g.fork.DependOn(l.expiry); l.state == leased && g.exhausted(l) {
		g.fork.DependOn(l.deadline)
	}
}

// shareUpload lets the next command commit or abort one of the source's uploads, unless the fork has already done so.
func (us *uploadState) shareUpload(source *uploadState, id uint64) {
	if u := source.uploads[id]; u != nil && !slices.Contains(us.removedUploads, id) {
		own := *u
		us.uploads = map[uint64]*upload{id: &own}
	}
}

// addInMemory stores body as a fork-local upload for the next command to use.
func (us *uploadState) addInMemory(body []byte) *proto.Large {
	us.Incarnations++
	u := &upload{id: us.Incarnations, bytes: int64(len(body))}
	for data := range slices.Chunk(body, limits.PartBytes) {
		us.newParts = append(us.newParts, part{upload: u.id, number: u.parts, data: data})
		u.parts++
	}
	us.uploads = map[uint64]*upload{u.id: u}
	return &proto.Large{Upload: u.id, Parts: u.parts, Bytes: u.bytes}
}

// loadPart is Engine.LoadPart for the uploads of the fork and of the source. It needs no lock.
func (f *fork) loadPart(l proto.Large, number uint32) ([]byte, error) {
	if l.Upload > forkNumbers {
		return f.scratch.Uploads.partOf(l.Topic, l.Upload, number)
	}
	return f.source.Uploads.LoadPart(l, number)
}

// copyStream runs COPY on a stream. The topic's groups must already be copied into the fork.
func (f *fork) copyStream(t *topic.Topic, to string) (err error) {
	defer f.scratch.RecoverPageFault(&err)
	f.showRecords(t)
	var res proto.Result
	if err := applyKeyCopy(f.scratch, &proto.KeyCopy{From: t.Name, To: to, Replace: true}, &res); err != nil {
		return err
	}
	return proto.ErrorOf(res.Code)
}

// apply runs a command, and returns its CommandInfo.Stores. The records of a StreamAdd stay in the fork's entry.
func (f *fork) apply(c proto.Command, res *proto.Result) (addsData bool, err error) {
	sh := f.scratch
	defer sh.RecoverPageFault(&err)
	at := len(sh.Entry)
	sh.Entry = c.AppendTo(sh.Entry)
	cmd := sh.Entry[at:]
	if err = command(sh, cmd, uint32(at), res); c.Kind() != proto.CmdStreamAdd || res.Code != errs.OK {
		sh.Entry = sh.Entry[:at]
	}
	sh.Groups.pager.trim()
	return proto.Stores(cmd), err
}

// answer runs a query without loading the payloads of stream entries.
func (f *fork) answer(q *proto.Query) (a proto.Answer, err error) {
	sh := f.scratch
	defer sh.RecoverPageFault(&err)
	if q.Kind < proto.QueryStreamFirst {
		a, _, err = queryLocked(sh, q)
		return a, err
	}
	return answerStream(sh, q, &proto.ReplyBudget{Left: proto.AnswerBytes})
}

// fold folds a group and clears its dirty flag, so that the flag then shows whether a command changed it.
func (f *fork) fold(g *group) (err error) {
	defer f.scratch.RecoverPageFault(&err)
	f.scratch.Groups.fold(g)
	g.dirty = false
	return nil
}

// showRecords points the topic's open block at the fork's entry buffer, which is reallocated as it grows. Call it before reading the
// block.
func (f *fork) showRecords(t *topic.Topic) {
	if t.Open != nil && !t.Open.Own {
		t.Open.Data = f.scratch.Entry
	}
}

// loadAdded fills the fields of the entries that were added in the fork. The source loads the others.
func (f *fork) loadAdded(list []*proto.StreamEntry) error {
	sh := f.scratch
	var added []*proto.StreamEntry
	for _, s := range list {
		if t := sh.Topics.ByInc[proto.LocationOf(s).Topic]; t != nil && t.Open != nil && proto.LocationOf(s).Offset >= t.Open.Base {
			f.showRecords(t)
			added = append(added, s)
		}
	}
	return sh.Topics.LoadEntriesLocked(added)
}
