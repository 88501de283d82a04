package speculation

import (
	"slices"

	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/commands/queue"
	"tercet.dev/tercet/engine/internal/commands/stream"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

// fork runs a script's stream commands on private copies of an engine's topics and groups, using the engine's own appliers and queries. It
// behaves like one log entry that is never finished: new messages stay in the open blocks and nothing is stored. Existing blocks are read
// from the source engine's store.
//
// Its methods need at least a read lock on the source. Once the fork is outdated, only release may be called, because the copies share
// memory with the source.
type fork struct {
	store.ForkReads
	scratch *shard.Shard
	source  *shard.Shard
	// began is the engine's applied index when this private copy was made.
	began uint64
	// origins maps each privately copied topic to its original, and groups lists the originals of the copied groups.
	origins map[*topic.Topic]*topicOrigin
	groups  []groupOrigin
	// guardBytes bounds what the copied topics and groups add to the commit.
	guardBytes int
	encoded    []byte
}

// topicOrigin links a script's private copy of a topic to the original, and records the original's state at that time.
type topicOrigin struct {
	source         *topic.Topic
	changed, first uint64
	// copies counts the groups that were copied.
	copies int
	// removed is set once the script has removed stream entries from its copy. Groups that were not yet copied have missed that removal.
	removed bool
}

// groupOrigin links a script's private copy of a group to the original, and records the original's version at that time.
type groupOrigin struct {
	source  *group.Group
	version uint64
}

// forkNumbers is the log index that a script's private copy of the state (a fork) uses, and the first number of the topics, groups and
// uploads that it creates. It exceeds all real indexes and numbers. Reads ignore rows written by entries above the current index (rule
// 16(a) of DESIGN.md), so a fork sees all stored rows. That is safe because a leader has applied every entry whose rows are in its store.
const forkNumbers = 1 << 60

func newFork(source *shard.Shard, m *scratch) *fork {
	sh := shard.On(m.store.Init(source.Store.Config))
	sh.Store.Entry = m.entry
	f := &fork{scratch: sh, source: source, began: source.Store.Index, origins: map[*topic.Topic]*topicOrigin{}}
	sh.Store.Config.OnFatal, sh.Store.Gen, sh.Store.DB, sh.Store.Packs = nil, source.Store.Gen, source.Store.DB, source.Store.Packs
	sh.Store.Reads = source.Store.Reads
	sh.Store.Fork, sh.Store.Applying, sh.Keyspace.Mirroring = &f.ForkReads, true, true
	sh.Store.Index, sh.Store.Incarnations, sh.Store.Level, sh.Store.Secret, sh.Store.Walls = forkNumbers, forkNumbers, source.Store.Level, source.Store.Secret, source.Store.Walls
	sh.Topics.InitCopy(source.Topics)
	sh.Groups.InitCopy(source.Groups)
	return f
}

// release ends the copy-on-write sharing of unacknowledged messages with the engine's groups.
func (f *fork) release() {
	for _, g := range f.groups {
		f.scratch.Groups.ReleaseClone(g.source)
	}
}

// outdated reports whether the engine has changed a topic or group since the script copied it.
func (f *fork) outdated() bool {
	for _, o := range f.origins {
		if o.source.Version() != o.changed || o.source.First() != o.first {
			return true
		}
	}
	return len(f.groups) > 0 && f.source.Groups.Limit.Full != f.scratch.Groups.Limit.Full ||
		slices.ContainsFunc(f.groups, func(g groupOrigin) bool { return g.source.Version() != g.version })
}

// begin prepares for a script command that runs at now. The fork's clock never lags the engine's, because the engine may already have
// expired leases and deleted expired blocks up to its own time.
func (f *fork) begin(now proto.Stamp) {
	sh, applied := f.scratch, f.source.Store.Stamp
	sh.Store.ScriptTime, sh.Store.Stamp = now, proto.Stamp{Cluster: max(now.Cluster, applied.Cluster), Wall: max(now.Wall, applied.Wall)}
	f.ForkReads = store.ForkReads{Now: sh.Store.Stamp.Cluster, Values: f.Values[:0], Until: order.Never}
}

// topic returns the script's private copy of the named topic, copying it on first use. The topic must exist in the fork or the engine.
func (f *fork) topic(name string) (*topic.Topic, error) {
	t := f.scratch.Topics.ByName[name]
	if t == nil {
		var err error
		source := f.source.Topics.ByName[name]
		if t, err = f.scratch.Topics.Clone(f.source.Topics, source); err != nil {
			return nil, err
		}
		f.origins[t] = &topicOrigin{source: source, changed: source.Version(), first: source.First()}
		f.guardBytes += codec.UvarintLen(uint64(len(name))) + len(name) + codec.UvarintLen(source.Version())
	}
	// t is a private copy. Point it at the original topic's current blocks, which change with every log entry and checkpoint.
	if o := f.origins[t]; o != nil {
		t.ShareBlocks(o.source)
	}
	return t, nil
}

// uncopied counts the topic's groups that have not been copied from the engine's state into the script's fork.
func (f *fork) uncopied(t *topic.Topic) int {
	if o := f.origins[t]; o != nil {
		return len(group.Of(o.source).ByName) - o.copies
	}
	return 0
}

// copyGroup makes the script's private copy of the named group, if the group exists. It returns false if the script has already removed
// stream entries, which the copy would have missed.
//
// Removing entries can change every group of a topic, but most scripts that trim a stream never use its groups, and should neither pay for
// copies nor conflict with consumers. A group is therefore copied before a removal only if a recent script used it after a removal. The
// first such script is rerun.
func (f *fork) copyGroup(t *topic.Topic, name string) (ok bool, err error) {
	o := f.origins[t]
	if o == nil || group.Of(o.source).ByName[name] == nil {
		return true, nil
	}
	source := group.Of(o.source).ByName[name]
	if o.removed {
		source.NoteUseAfterRemoval(f.scratch.Store.Stamp.Cluster)
	}
	if copied := f.scratch.Groups.HasClone(source); copied || o.removed {
		return copied, nil
	}
	_, err = f.scratch.Groups.Clone(t, source)
	if err == nil {
		f.groups = append(f.groups, groupOrigin{source, source.Version()})
		o.copies++
		f.guardBytes += 2*codec.UvarintLen(source.Inc) + codec.UvarintLen(source.Version())
	}
	return true, err
}

// copyGroups makes the script's private copies of a topic's groups: every group if all is set, and otherwise those that recent scripts used
// after removing stream entries.
func (f *fork) copyGroups(t *topic.Topic, all bool) (ok bool, err error) {
	o := f.origins[t]
	if o == nil || o.removed && !all {
		return true, nil
	}
	ok = true
	for name, source := range group.Of(o.source).ByName {
		if all || source.UsedAfterRemoval(f.scratch.Store.Stamp.Cluster) {
			inTime, err := f.copyGroup(t, name)
			if err != nil {
				return false, err
			}
			ok = ok && inTime
		}
	}
	return ok, nil
}

// loadPart reads one part of a large message, whether the script added it or the engine stores it. It needs no lock.
func (f *fork) loadPart(l proto.Large, number uint32) ([]byte, error) {
	if l.Upload > forkNumbers {
		return f.scratch.Uploads.PartOf(l.Topic, l.Upload, number)
	}
	return f.source.Uploads.LoadPart(l, number)
}

// copyStream runs COPY on a stream. The topic's groups must already be copied into the fork.
func (f *fork) copyStream(t *topic.Topic, to string) (err error) {
	defer f.scratch.Store.RecoverPageFault(&err)
	f.bindOpenBlock(t)
	var res proto.Result
	if err := keys.CopyStream(f.scratch, t.Name, to, &res); err != nil {
		return err
	}
	return proto.ErrorOf(res.Code)
}

// apply runs a command on the script's private copy of the state, and reports whether it adds data. A successful StreamAdd stays in the
// copy's log entry buffer, from which its records are read.
func (f *fork) apply(c proto.Command, res *proto.Result) (addsData bool, err error) {
	sh := f.scratch
	defer sh.Store.RecoverPageFault(&err)
	at := len(sh.Store.Entry)
	f.encoded = c.AppendTo(f.encoded[:0])
	sh.Store.Entry = codec.Append(sh.Store.Entry, f.encoded)
	cmd := sh.Store.Entry[at:]
	err = apply.Command(sh, cmd, uint32(at), res)
	if c.Kind() != proto.CmdStreamAdd || res.Code != errs.OK {
		sh.Store.Entry = sh.Store.Entry[:at]
	}
	sh.Groups.Pager.Trim()
	return proto.Stores(cmd), err
}

// answer runs a query without loading the payloads of stream entries.
func (f *fork) answer(q *proto.Query) (a proto.Answer, err error) {
	sh := f.scratch
	defer sh.Store.RecoverPageFault(&err)
	if q.Kind < proto.QueryStreamFirst {
		return queue.Answer(sh, q)
	}
	return stream.AnswerStream(sh, q, &proto.ReplyBudget{Left: proto.AnswerBytes})
}

// fold processes a group's expired leases and clears its dirty flag, so that the flag then shows whether a command changed it.
func (f *fork) fold(g *group.Group) (err error) {
	defer f.scratch.Store.RecoverPageFault(&err)
	g.TrackChanges()
	return nil
}

// bindOpenBlock points the block of stream entries that the script added at the buffer that holds their records. That buffer is reallocated
// as it grows, so call this before reading the block.
func (f *fork) bindOpenBlock(t *topic.Topic) {
	if t.OpenBlock() != nil && !t.OpenBlock().Own {
		t.OpenBlock().Data = f.scratch.Store.Entry
	}
}

// loadAdded fills the fields of the stream entries that the script added. The engine loads the others.
func (f *fork) loadAdded(list []*proto.StreamEntry) error {
	sh := f.scratch
	var added []*proto.StreamEntry
	for _, s := range list {
		if t := sh.Topics.ByInc[proto.LocationOf(s).Topic]; t != nil && t.OpenBlock() != nil && proto.LocationOf(s).Offset >= t.OpenBlock().Base {
			f.bindOpenBlock(t)
			added = append(added, s)
		}
	}
	return sh.Topics.LoadEntriesLocked(added)
}
