package speculation

import (
	"bytes"
	"cmp"
	"errors"
	"strings"

	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/commands/stream"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// A speculation runs stream commands on a fork, a private copy of the topics and groups that they use. This file fills the fork on demand,
// and records the commands that change something.

type speculatedStreams struct {
	// fork is the private copy of the topics and groups in use, made by the first stream command that needs it.
	fork *fork
	// names holds every key that a stream command has used. The value is true if one also used the stream's consumer groups. No key is ever
	// removed.
	names map[string]bool
	// guard holds the preconditions for committing the script's stream commands. guardAt adds the versions of the consumer groups that they
	// used.
	guard    proto.StreamGuard
	created  int
	removals int
}

// reset drops the private copies of topics and groups. The engine's lock is held.
func (s *speculatedStreams) reset() {
	if s.fork != nil {
		s.fork.release()
	}
	s.fork, s.guard = nil, proto.StreamGuard{}
}

func (s *speculatedStreams) use(name string) {
	if _, known := s.names[name]; !known {
		s.names[strings.Clone(name)] = false
	}
}

// outdated reports whether a log entry has changed a topic or group that the speculation used.
func (s *speculatedStreams) outdated() bool { return s.fork != nil && s.fork.outdated() }

func (s *speculatedStreams) guardAt(now proto.Stamp) proto.StreamGuard {
	guard := s.guard
	if s.fork != nil {
		guard.At, guard.Crowded = now, s.fork.scratch.Groups.Limit.Full
		for _, g := range s.fork.groups {
			guard.Groups = append(guard.Groups, proto.GroupVersion{Topic: g.source.Topic.Inc, Group: g.source.Inc, Version: g.version})
		}
	}
	return guard
}

func notFromScripts(what string) error {
	return errs.New(errs.Unsupported, "%s is not allowed from scripts in Tercet", what)
}

// forkStreams implements kv.Streams on a speculation's private copies of topics and groups.
type forkStreams Speculation

func (o *forkStreams) DropStream(db int, key []byte) {
	if f := o.streamState.fork; f != nil {
		f.scratch.DropKey(kv.Qualify(db, key))
	}
	o.streamState.removals++
}

func (o *forkStreams) ExpireStream(int, []byte, kv.Expiry) { o.streamState.removals++ }

func (o *forkStreams) MoveStream(from, to kv.Key) error {
	f, name := (*Speculation)(o).fork(), kv.Qualify(from.DB, from.Name)
	o.streamState.use(name)
	if _, err := f.topic(name); err != nil {
		return err
	}
	o.streamState.removals++
	return keys.RenameStream(f.scratch, name, kv.Qualify(to.DB, to.Name))
}

func (o *forkStreams) CopyStream(from, to kv.Key) error {
	s := (*Speculation)(o)
	return s.onFork(func(f *fork) error {
		topics, err := s.prepare(f, &trait.Use{Topic: kv.Qualify(from.DB, from.Name), All: true}, nil)
		switch {
		case err != nil:
			return err
		case s.streamsFull():
			return errs.Of(errs.TooManyTopics)
		}
		s.streamState.created++
		return f.copyStream(topics[0], kv.Qualify(to.DB, to.Name))
	})
}

func (o *forkStreams) FlushStreams(db int) {
	if f := o.streamState.fork; f != nil {
		for name, t := range f.scratch.Topics.ByName {
			if in, _ := kv.Split(name); in == db {
				f.scratch.DropTopic(t)
			}
		}
	}
}

func (o *forkStreams) UsedAsStream(key kv.Key) (used bool, err error) {
	err = (*Speculation)(o).onFork(func(f *fork) error {
		name := kv.Qualify(key.DB, key.Name)
		o.streamState.use(name)
		t, err := f.topic(name)
		used = t == nil || t.Usage().Streamed
		return err
	})
	return used, err
}

func (o *forkStreams) StreamBytes(key kv.Key, _ int64) (size int, err error) {
	err = (*Speculation)(o).onFork(func(f *fork) error {
		name := kv.Qualify(key.DB, key.Name)
		o.streamState.use(name)
		t, err := f.topic(name)
		if t != nil && err == nil {
			size, err = f.scratch.Topics.EstimateBytes(t, f.scratch.Store.Stamp.Cluster)
		}
		return err
	})
	return size, err
}

func (s *Speculation) streamsFull() bool {
	return len(s.sh.Topics.ByName)+s.streamState.created >= limits.TopicsMax
}

// fork returns the speculation's private copy of topics and groups, ready for a stream command.
func (s *Speculation) fork() *fork {
	if s.streamState.fork == nil {
		s.streamState.fork = newFork(s.sh, s.scratch)
	}
	s.streamState.fork.begin(s.now)
	return s.streamState.fork
}

// commandUse returns the streams and groups that a command uses, or an error if scripts cannot run it.
func commandUse(c proto.Command) (trait.Use, error) {
	switch c := c.(type) {
	case *proto.StreamAdd:
		if c.Delay != 0 { // the reply is a message ID, which contains a log index that is not known yet
			return trait.Use{}, notFromScripts("XADD with DELAY")
		} else if len(c.More) > 0 {
			return trait.Use{}, errs.Of(errs.BadRequest)
		}
	case *proto.Publish:
		return trait.Use{}, errs.Of(errs.BadRequest)
	case *proto.Delayed:
		return trait.Use{}, notFromScripts("changing a delayed entry")
	}
	if u, ok := proto.UseOf(c); ok && proto.Kinds[c.Kind()].InExec {
		return u, nil
	}
	return trait.Use{}, errs.Of(errs.BadRequest)
}

// prepare copies the streams and groups that a command uses into the speculation's private state. It returns the topic of each key in
// topics, nil for a key that holds none.
func (s *Speculation) prepare(f *fork, u *trait.Use, topics []*topic.Topic) ([]*topic.Topic, error) {
	for name := range u.Topics {
		t, err := s.openStream(f, name)
		if err != nil {
			return nil, err
		}
		topics = append(topics, t)
		if t != nil {
			if err := s.openGroups(f, t, u); err != nil {
				return nil, err
			}
		}
	}
	return topics, nil
}

func (s *Speculation) openStream(f *fork, name string) (*topic.Topic, error) {
	s.streamState.use(name)
	if s.sh.Documents.Sealed(name) {
		return nil, errs.Of(errs.Moved)
	}
	if f.scratch.Topics.ByName[name] != nil {
		return f.topic(name)
	}
	switch stat, err := s.overlay.Stat(store.KeyOf(name)); {
	case err != nil || stat.Kind == kv.KindNone:
		return nil, err
	case stat.Kind != kv.KindStream:
		f.Values = append(f.Values, name)
		return nil, nil
	}
	return f.topic(name)
}

func (s *Speculation) openGroups(f *fork, t *topic.Topic, u *trait.Use) (err error) {
	inTime, copies := true, len(f.groups)
	if u.Named {
		inTime, err = f.copyGroup(t, u.Group)
	}
	// Copy all groups if the command uses them all, or if it would create a group in a topic at its limit of groups, so that the limit is
	// enforced.
	all := u.All || u.Named && len(group.Of(t).ByName)+f.uncopied(t) >= limits.GroupsPerTopicMax && group.Of(t).ByName[u.Group] == nil
	if o := f.origins[t]; o != nil && u.Named && group.Of(o.source).ByName[inventory.UnroutedGroup] != nil {
		all = true // a new group may replace it
	}
	if inTime && err == nil && (all || u.Removes) {
		inTime, err = f.copyGroups(t, all)
	}
	if len(f.groups) > copies || !inTime {
		s.streamState.names[f.origins[t].source.Name] = true
	}
	if g := group.Of(t).ByName[u.Group]; u.Named && g != nil && err == nil {
		err = f.fold(g)
	}
	if !inTime {
		return errConflict
	}
	return err
}

// The work of stream commands, in the units of kv.Budget. An entry that is read counts its bytes too.
const (
	streamCommandWork = 512
	pendingEntryWork  = 8
	streamEntryWork   = 256
)

// onFork runs a command or query on the private copy of topics and groups, under the engine's lock.
func (s *Speculation) onFork(run func(f *fork) error) error {
	return s.locked(func() error {
		f := s.fork()
		err := run(f)
		s.txn.budget.Spent += streamCommandWork + pendingEntryWork*f.Observed
		// A failed chunk read counts as a conflict if entries were applied meanwhile, because a checkpoint may have replaced the chunk's
		// row.
		if errors.Is(err, errConflict) || f.scratch.Store.Err() != nil && s.sh.Store.Index != f.began {
			s.err = errConflict
			return nil
		}
		return err
	})
}

// Apply runs a stream command of a transaction. An error is an ordinary command error, unless Ended reports true.
func (s *Speculation) Apply(c proto.Command) (proto.Result, error) {
	if c.Kind() == proto.CmdNotify && s.overlay.Level >= c.Kind().Level() {
		return proto.Result{}, s.run(func() error { s.txn.recordCommand(c); return nil })
	}
	u, err := commandUse(c)
	if err != nil {
		return proto.Result{}, err
	}
	body, contentType, err := s.uploadBody(c)
	if err != nil {
		return proto.Result{}, err
	}
	res := &s.scratch.result
	*res = proto.Result{}
	var entries []*proto.StreamEntry
	err = s.onFork(func(f *fork) error {
		run := c
		// Run a large XADD as an upload, so that reply size limits see the same size as when it is applied.
		if body != nil {
			add := *c.(*proto.StreamAdd)
			add.Large, add.ContentType, add.Fields = f.scratch.Uploads.AddInMemory(body), contentType, nil
			run = &add
		}
		if err := s.apply(f, &u, c, run, res); err != nil || res.Stream == nil {
			return err
		}
		entries = proto.ResultEntries(res.Stream)
		return f.loadAdded(entries)
	})
	if err == nil && len(entries) > 0 {
		err = s.load(entries)
		proto.DropGone(res.Stream)
	}
	return *res, err
}

// apply runs a stream command on the script's private copy of the state, and records c for replication if it changed something. The command
// that runs is run: c itself or, for a large XADD, the equivalent command that uses an upload.
func (s *Speculation) apply(f *fork, u *trait.Use, c, run proto.Command, res *proto.Result) error {
	before, err := s.prepare(f, u, make([]*topic.Topic, 0, 1))
	if err != nil {
		return err
	}
	// gone is how many entries had been removed from the stream before the command. One variable is enough, because a command that removes
	// entries has only one key.
	var gone uint64
	for _, t := range before {
		if t != nil {
			t.TrackChanges()
			gone = t.First() + t.Marked()
		}
	}
	add, adds := run.(*proto.StreamAdd)
	if adds && add.Token != "" {
		f.scratch.Dedup.ShareKey(f.source.Dedup, before[0], add.Token)
	}
	if adds && add.Large != nil {
		f.scratch.Uploads.ShareUpload(f.source.Uploads, add.Large.Upload)
	}
	addsData, err := f.apply(run, res)
	if err != nil || len(before) == 0 {
		return err
	}
	t := f.scratch.Topics.ByName[u.Topic]
	if t == nil {
		return nil
	}
	if before[0] == nil {
		if created, err := s.created(f, t, res); !created {
			return err
		}
		before[0] = t
	}
	if adds && (res.Code != errs.OK || res.Published.ID(0).Kind == proto.KindDuplicate) {
		return nil
	}
	removed := u.Removes && t.First()+t.Marked() != gone
	if !s.noteChanges(u, before) && !dropsReferences(c) {
		return nil
	}
	if o := f.origins[t]; o != nil && (removed || dropsReferences(c)) {
		o.removed = true
	}
	if removed {
		s.streamState.removals++
	}
	if c, err = s.replicatedStream(f, t, c, res, removed); err == nil {
		s.guardCommand(f, u, c, before)
		s.txn.stores = s.txn.stores || addsData
		s.txn.recordCommand(c)
	}
	return err
}

// created writes the keyspace header row of a stream that a command has created, or refuses the command if there are too many.
func (s *Speculation) created(f *fork, t *topic.Topic, res *proto.Result) (bool, error) {
	if s.streamsFull() {
		f.scratch.DropTopic(t)
		*res = proto.Result{Code: errs.TooManyTopics}
		return false, nil
	}
	s.streamState.created++
	err := s.overlay.PutStream(store.KeyOf(t.Name), kv.Expiry{})
	return err == nil, err
}

// noteChanges reports whether a command changed any of its topics or groups, and marks changed topics as written for WATCH.
func (s *Speculation) noteChanges(u *trait.Use, topics []*topic.Topic) (changed bool) {
	for _, t := range topics {
		if t == nil {
			continue
		}
		if t.Version() != 0 {
			s.keys[t.Name] = true
		}
		g := group.Of(t).ByName[u.Group]
		changed = changed || t.Dirty() || u.Named && g != nil && g.Dirty()
	}
	return changed
}

// dropsReferences reports whether a command can change pending lists without removing an entry.
func dropsReferences(c proto.Command) bool {
	del, ok := c.(*proto.StreamDelete)
	return ok && del.Refs == proto.DelRef
}

// guardCommand adds what a recorded stream command depends on to the commit's preconditions.
func (s *Speculation) guardCommand(f *fork, u *trait.Use, c proto.Command, topics []*topic.Topic) {
	guard := &s.streamState.guard
	if add, ok := c.(*proto.StreamAdd); ok && add.Large != nil {
		guard.Uploads = append(guard.Uploads, add.Large.Upload)
	}
	for _, t := range topics {
		if t == nil || !u.Named {
			continue
		}
		// The command's result is valid only until the group's next lease ends, which frees room in a full group and can add dead letters.
		if g := group.Of(t).ByName[u.Group]; g != nil && (!g.Leases.HasRoom() || c.Kind() == proto.CmdParked) {
			f.DependOn(g.Unacked.NextRoom())
		}
	}
	if f.Until != order.Never && !u.NoDeadline {
		guard.Until = min(f.Until, cmp.Or(guard.Until, order.Never))
	}
}

// replicatedStream rewrites c so that applying it later has the same effect that it just had in the fork.
// The result is valid until the next call.
func (s *Speculation) replicatedStream(f *fork, t *topic.Topic, c proto.Command, res *proto.Result, removed bool) (_ proto.Command, err error) {
	switch c := c.(type) {
	case *proto.StreamAdd:
		add := &s.scratch.add
		*add = *c
		// Replicate the XADD with the ID that it got here. An XADD with an idempotency token cannot have an explicit ID, but it generates
		// the same ID again from the script's time.
		if add.Token == "" {
			add.By, add.ID = proto.AddExplicit, res.Published.Stream
		}
		add.Trim, err = replicatedTrim(f, t, c.Trim, removed)
		return add, err
	case *proto.StreamTrim:
		trim := *c
		trim.Trim, err = replicatedTrim(f, t, c.Trim, removed)
		return &trim, err
	}
	return c, nil
}

// replicatedTrim returns a trim that removes the same entries, however many have expired meanwhile.
func replicatedTrim(f *fork, t *topic.Topic, trim proto.Trim, removed bool) (proto.Trim, error) {
	switch {
	case !removed:
		return proto.Trim{}, nil
	case !t.Expires() || trim.Refs == proto.Acked:
		return trim, nil
	}
	first, err := f.scratch.Topics.FirstID(t, f.scratch.Store.Stamp.Cluster)
	if first == (proto.StreamID{}) {
		return proto.Trim{By: proto.TrimMaxLen, Refs: trim.Refs}, err
	}
	return proto.Trim{By: proto.TrimMinID, MinID: first, Refs: trim.Refs}, err
}

// uploadBody returns the encoded fields of an XADD that is too large to replicate inline, or nil for any other command.
func (s *Speculation) uploadBody(c proto.Command) (body []byte, contentType string, err error) {
	add, ok := c.(*proto.StreamAdd)
	if !ok || !s.txn.needsUpload(add) {
		return nil, "", nil
	}
	size := proto.FieldsLen(add.Fields)
	if size > limits.StreamEntryBytesMax {
		return nil, "", errs.New(errs.MessageTooLarge, "a stream entry may have at most %d MiB", limits.StreamEntryBytesMax>>20)
	}
	b := bytes.NewBuffer(make([]byte, 0, size+size/8))
	contentType, err = proto.WriteFields(b, add.Fields)
	return b.Bytes(), contentType, err
}

// Query runs a stream query of a transaction. For QueryKeys it returns only the keys' types. An error is an ordinary query error, unless
// Ended reports true.
func (s *Speculation) Query(q *proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryKeys {
		return query.Serve(q, s.keyTypes)
	}
	a, err := s.query(q)
	if err != nil || a.Stream == nil || q.Stream == nil || q.Stream.Total != 0 || q.Stream.Size != 0 {
		return a, err
	}
	for i := 0; i < len(a.Stream.Reads) && err == nil; i++ {
		err = s.readRest(q, &a.Stream.Reads[i])
	}
	return a, err
}

func (s *Speculation) keyTypes(r query.Keys) (types []proto.KeyInfo, err error) {
	err = s.locked(func() error {
		for _, name := range r.Keys {
			stat, err := s.overlay.Stat(store.KeyOf(name))
			if err != nil {
				return err
			}
			types = append(types, proto.KeyInfo{Name: name, Type: proto.KeyTypes[stat.Kind]})
		}
		return nil
	})
	return types, err
}

// query runs a query once. The result may be truncated at the size limit of one Answer.
func (s *Speculation) query(q *proto.Query) (a proto.Answer, err error) {
	u, err := stream.UseOfQuery(q)
	if err != nil {
		return a, err
	}
	var entries []*proto.StreamEntry
	err = s.onFork(func(f *fork) error {
		topics, err := s.prepare(f, &u, make([]*topic.Topic, 0, 1))
		if err != nil {
			return err
		}
		if a, err = f.answer(q); err != nil || a.Stream == nil {
			return err
		}
		if a.Stream.Info != nil {
			a.Stream.Info.GroupCount += f.uncopied(topics[0])
		}
		entries = proto.AnswerEntries(a.Stream)
		return f.loadAdded(entries)
	})
	if err == nil && len(entries) > 0 {
		err = s.load(entries)
		a.Stream.DropGone()
	}
	return a, err
}

// readRest completes a truncated read page by page, so that the engine is never locked for long.
func (s *Speculation) readRest(q *proto.Query, read *proto.StreamRead) error {
	rest := query.StreamRange{Key: read.Key, Start: q.Stream.Start, End: q.Stream.End, Reverse: q.Stream.Reverse}
	if q.Kind == proto.QueryStreamRead {
		rest.Start, rest.End = proto.NextID(read.From), proto.StreamIDMax
	}
	var grant budget.Grant
	defer grant.Release()
	for size, counted := 0, 0; read.Cut; {
		for ; counted < len(read.Entries); counted++ {
			size += proto.FieldsLen(read.Entries[counted].Fields) + streamEntryWork
		}
		if size > limits.TransactionBytesMax {
			return errs.New(errs.ReplyTooLarge, "a script can read at most %d MiB of a stream with one command: use COUNT", limits.TransactionBytesMax>>20)
		}
		if err := s.sh.Keyspace.Reserve(&grant, budget.Reply(size)); err != nil {
			return err
		}
		if n := len(read.Entries); n > 0 && rest.Reverse {
			rest.End = proto.PrevID(read.Entries[n-1].ID)
		} else if n > 0 {
			rest.Start = proto.NextID(read.Entries[n-1].ID)
		}
		if q.Stream.Count > 0 {
			rest.Count = q.Stream.Count - uint64(len(read.Entries))
		}
		page, err := query.With(func(q proto.Query) (proto.Answer, error) { return s.query(&q) }, rest)
		if err != nil {
			return err
		}
		read.Entries, read.Cut = append(read.Entries, page.Entries...), page.Cut
	}
	return nil
}

// load fills the fields of stored entries, outside the engine's lock. A failure ends the speculation.
func (s *Speculation) load(entries []*proto.StreamEntry) error {
	s.sh.Store.DBMu.RLock()
	err := s.sh.Topics.LoadEntries(entries)
	s.sh.Store.DBMu.RUnlock()
	for _, entry := range entries {
		if err == nil && proto.LocationOf(entry).Large != nil {
			err = s.loadParts(entry)
		}
		s.txn.budget.Spent += streamEntryWork + proto.FieldsLen(entry.Fields)
		if err == nil {
			err = s.txn.checkLimits()
		}
	}
	if errs.CodeOf(err) == errs.MessageNotFound { // the entry has expired or was removed meanwhile
		err = errConflict
	}
	s.err = cmp.Or(s.err, err)
	return s.err
}

// loadParts completes a large entry. As on the Valkey port, a body above limits.StreamEntryBytesMax shows only its size.
func (s *Speculation) loadParts(entry *proto.StreamEntry) error {
	l := *proto.LocationOf(entry).Large
	if !l.Fields && l.Bytes > limits.StreamEntryBytesMax {
		return nil
	}
	body := make([]byte, 0, l.Bytes)
	for number := range l.Parts {
		part, err := s.streamState.fork.loadPart(l, number)
		if err != nil {
			return err
		}
		body = append(body, part...)
	}
	return entry.SetBody(body)
}
