package engine

import (
	"bytes"
	"cmp"
	"errors"
	"strings"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// A speculation runs stream commands on a fork, a private copy of the topics and groups that they use. This file fills the fork on demand,
// and records the commands that change something.

// speculatedStreams is the stream state of a Speculation.
type speculatedStreams struct {
	// fork is made by the first command that needs it.
	fork *fork
	// names maps each key that stream commands have used to whether they used its groups. Entries are never removed.
	names map[string]bool
	// guard holds the preconditions of the recorded commands, other than the versions of the fork's groups.
	guard    streamGuard
	created  int
	removals int
}

// reset drops the fork. The engine's lock is held.
func (s *speculatedStreams) reset() {
	if s.fork != nil {
		s.fork.release()
	}
	s.fork, s.guard = nil, streamGuard{}
}

func (s *speculatedStreams) use(name string) {
	if _, known := s.names[name]; !known {
		s.names[strings.Clone(name)] = false
	}
}

// outdated reports whether an entry has changed a topic or group that was used.
func (s *speculatedStreams) outdated() bool { return s.fork != nil && s.fork.outdated() }

// guardAt returns the preconditions for committing a transaction that ran at now.
func (s *speculatedStreams) guardAt(now Stamp) streamGuard {
	guard := s.guard
	if s.fork != nil {
		guard.at, guard.crowded = now, s.fork.scratch.Groups.crowd.full
		for _, g := range s.fork.groups {
			guard.groups = append(guard.groups, groupVersion{g.source.topic.inc, g.source.inc, g.version})
		}
	}
	return guard
}

func notFromScripts(what string) error {
	return errs.New(errs.Unsupported, "%s is not allowed from scripts in Tercet", what)
}

var errStreamsLevel = errs.New(errs.Unsupported, "in a script, this stream command needs feature level %d: upgrade all nodes, then run tercet cluster finalize", feature.Level4)

// forkStreams implements kv.Streams.
type forkStreams Speculation

func (o *forkStreams) DropStream(db int, key []byte) {
	if f := o.streams.fork; f != nil {
		f.scratch.dropKey(kv.Qualify(db, key))
	}
	o.streams.removals++
}

func (o *forkStreams) ExpireStream(int, []byte, kv.Expiry) { o.streams.removals++ }

func (o *forkStreams) MoveStream(from, to kv.Key) error {
	f, name := (*Speculation)(o).fork(), kv.Qualify(from.DB, from.Name)
	o.streams.use(name)
	if _, err := f.topic(name); err != nil {
		return err
	}
	var res Result
	applyKeyRename(f.scratch, &KeyRename{From: name, To: kv.Qualify(to.DB, to.Name)}, &res)
	o.streams.removals++
	return errorOf(res.Code)
}

func (o *forkStreams) CopyStream(from, to kv.Key) error {
	s := (*Speculation)(o)
	return s.onFork(func(f *fork) error {
		topics, err := s.prepare(f, &streamUse{keys: []string{kv.Qualify(from.DB, from.Name)}, all: true}, nil)
		switch {
		case err != nil:
			return err
		case s.streamsFull():
			return errs.Of(errs.TooManyTopics)
		}
		s.streams.created++
		return f.copyStream(topics[0], kv.Qualify(to.DB, to.Name))
	})
}

func (o *forkStreams) FlushStreams(db int) {
	if f := o.streams.fork; f != nil {
		for name, t := range f.scratch.Topics.topics {
			if in, _ := kv.Split(name); in == db {
				f.scratch.dropTopic(t)
			}
		}
	}
}

func (s *Speculation) streamsFull() bool {
	return len(s.sh.Topics.topics)+s.streams.created >= limits.TopicsMax
}

// fork returns the fork, ready for a command.
func (s *Speculation) fork() *fork {
	if s.streams.fork == nil {
		s.streams.fork = newFork(s.sh)
	}
	s.streams.fork.begin(s.now)
	return s.streams.fork
}

// streamUse describes the state that must be copied into the fork for a command or query.
type streamUse struct {
	keys []string
	// group is the consumer group used in each stream. It is valid only if named is set.
	group string
	named bool
	// all is set if all groups are used, and removes if entries may be removed.
	all, removes bool
	// level3 is set if scripts may run the command at feature level 3, where effects have no streamGuard and apply at the log entry's time.
	level3 bool
}

func ofGroup(key, group string) streamUse {
	return streamUse{keys: []string{key}, group: group, named: true}
}

func ofRemoval(key string, refs RefPolicy) streamUse {
	return streamUse{keys: []string{key}, removes: true, all: refs == Acked, level3: refs != Acked}
}

func keysOf(positions []StreamPosition) []string {
	keys := make([]string, len(positions))
	for i := range positions {
		keys[i] = positions[i].Key
	}
	return keys
}

func commandUse(c Command) (u streamUse, err error) {
	switch c := c.(type) {
	case *StreamAdd:
		u = ofRemoval(c.Key, c.Trim.Refs)
		u.removes, u.all = c.Trim.By != TrimNone, u.all && c.Trim.By != TrimNone
		u.level3 = u.level3 && c.Token == "" && c.Retention == 0 && c.Large == nil
		if c.Delay != 0 { // the reply is a message ID, which contains a log index that is not known yet
			err = notFromScripts("XADD with DELAY")
		} else if len(c.More) > 0 {
			err = errs.Of(errs.BadRequest)
		}
	case *StreamTrim:
		u = ofRemoval(c.Key, c.Trim.Refs)
	case *StreamDelete:
		u = ofRemoval(c.Key, c.Refs)
	case *StreamSetID:
		u.keys = []string{c.Key}
	case *TopicSet:
		u.keys = []string{c.Topic}
	case *StreamGroup:
		u = ofGroup(c.Key, c.Group)
	case *StreamReadGroup:
		u = streamUse{keys: keysOf(c.Streams), group: c.Group, named: true}
	case *StreamAck:
		u = ofGroup(c.Key, c.Group)
		u.removes, u.all = c.Delete, c.Delete && c.Refs == Acked
	case *StreamClaim:
		u = ofGroup(c.Key, c.Group)
	case *StreamAutoClaim:
		u = ofGroup(c.Key, c.Group)
	case *StreamNack:
		u = ofGroup(c.Key, c.Group)
	case *GroupSet:
		u = ofGroup(c.Topic, c.Group)
	case *Parked:
		u = ofGroup(c.Topic, c.Group)
	case *Delayed:
		err = notFromScripts("changing a delayed entry")
	default:
		err = errs.Of(errs.BadRequest)
	}
	return u, err
}

func queryUse(q *Query) (u streamUse, err error) {
	u.keys = []string{q.Topic}
	switch q.Kind {
	case QueryStreamRange, QueryStreamLen:
		u.level3 = true
	case QueryStreamRead:
		u = streamUse{keys: keysOf(q.Stream.Streams), level3: true}
	case QueryStreamInfo:
		u.all = q.Stream != nil && q.Stream.Full
	case QueryStreamGroups, QueryTopic:
		u.all = true
	case QueryStreamConsumers, QueryPending, QueryPendingRange, QueryStreamParked, QueryGroup:
		u = ofGroup(q.Topic, q.Group)
	default:
		err = errs.Of(errs.BadRequest)
	}
	return u, err
}

// prepare copies into the fork what a command uses. It returns the topic of each key in topics, nil for a key that holds none.
func (s *Speculation) prepare(f *fork, u *streamUse, topics []*topic) ([]*topic, error) {
	if !u.level3 && s.txn == nil {
		return nil, errStreamsLevel
	}
	for _, name := range u.keys {
		t, err := s.openStream(f, name)
		if err != nil {
			return nil, err
		}
		if topics = append(topics, t); t != nil {
			if err := s.openGroups(f, t, u); err != nil {
				return nil, err
			}
		}
	}
	return topics, nil
}

func (s *Speculation) openStream(f *fork, name string) (*topic, error) {
	s.streams.use(name)
	if f.scratch.Topics.topics[name] != nil {
		return f.topic(name)
	}
	switch stat, err := s.overlay.Stat(keyOf(name)); {
	case err != nil || stat.Kind == kv.KindNone:
		return nil, err
	case stat.Kind != kv.KindStream:
		f.values = append(f.values, name)
		return nil, nil
	}
	return f.topic(name)
}

func (s *Speculation) openGroups(f *fork, t *topic, u *streamUse) (err error) {
	inTime, copies := true, len(f.groups)
	if u.named {
		inTime, err = f.copyGroup(t, u.group)
	}
	// A new group counts against the topic's limit.
	all := u.all || u.named && len(groupsOf(t).groups)+f.uncopied(t) >= limits.GroupsPerTopicMax && groupsOf(t).groups[u.group] == nil
	if inTime && err == nil && (all || u.removes) {
		inTime, err = f.copyGroups(t, all)
	}
	if len(f.groups) > copies || !inTime {
		s.streams.names[f.origins[t].source.name] = true
	}
	if g := groupsOf(t).groups[u.group]; u.named && g != nil && err == nil {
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

func (s *Speculation) spend(work int) {
	if s.txn != nil {
		s.txn.budget.Spent += work
	}
}

// onFork runs a command or query under the engine's lock.
func (s *Speculation) onFork(run func(f *fork) error) error {
	return s.locked(func() error {
		f := s.fork()
		err := run(f)
		s.spend(streamCommandWork + pendingEntryWork*f.observed)
		// A failed chunk read counts as a conflict if entries were applied meanwhile, because a checkpoint may have replaced the chunk's
		// row.
		if errors.Is(err, errConflict) || f.scratch.Err() != nil && s.sh.index != f.began {
			s.err = errConflict
			return nil
		}
		return err
	})
}

// Apply runs a stream command of a transaction. An error is an ordinary command error, unless Ended reports true.
func (s *Speculation) Apply(c Command) (res Result, err error) {
	u, err := commandUse(c)
	if err != nil {
		return res, err
	}
	body, contentType, err := s.uploadBody(c)
	if err != nil {
		return res, err
	}
	var entries []*StreamEntry
	err = s.onFork(func(f *fork) error {
		run := c
		if body != nil { // run it as an upload, so that reply limits see the size that it will have when applied
			add := *c.(*StreamAdd)
			add.Large, add.ContentType, add.Fields = f.scratch.Uploads.addInMemory(body), contentType, nil
			run = &add
		}
		if err := s.apply(f, &u, c, run, &res); err != nil || res.Stream == nil {
			return err
		}
		entries = resultEntries(res.Stream)
		return f.loadAdded(entries)
	})
	if err == nil && len(entries) > 0 {
		err = s.load(entries)
		dropGone(res.Stream)
	}
	return res, err
}

// apply executes run in the fork, and records c if it changed something. run is c itself, or its upload form for a large XADD.
func (s *Speculation) apply(f *fork, u *streamUse, c, run Command, res *Result) error {
	before, err := s.prepare(f, u, make([]*topic, 0, 1))
	if err != nil {
		return err
	}
	var gone uint64 // entries removed so far; a command that removes entries has only one key
	for _, t := range before {
		if t != nil {
			t.dirty, t.changed, gone = false, 0, t.first+t.marked
		}
	}
	add, adds := run.(*StreamAdd)
	if adds && add.Token != "" {
		f.scratch.Dedup.shareKey(f.source.Dedup, before[0], add.Token)
	}
	if adds && add.Large != nil {
		f.scratch.Uploads.shareUpload(f.source.Uploads, add.Large.Upload)
	}
	addsData, err := f.apply(run, res)
	if err != nil || len(before) == 0 {
		return err
	}
	t := f.scratch.Topics.topics[u.keys[0]]
	if t == nil {
		return nil
	}
	if before[0] == nil {
		if created, err := s.created(f, t, res); !created {
			return err
		}
		before[0] = t
	}
	if adds && (res.Code != errs.OK || res.Published.ID(0).Kind == KindDuplicate) {
		return nil
	}
	removed := u.removes && t.first+t.marked != gone
	if !s.noteChanges(u, before) && !dropsReferences(c) {
		return nil
	}
	if o := f.origins[t]; o != nil && (removed || dropsReferences(c)) {
		o.removed = true
	}
	if removed {
		s.streams.removals++
	}
	if c, err = replicatedStream(f, t, c, res, removed); err == nil {
		s.guardCommand(f, u, c, before)
		s.record(c, addsData)
	}
	return err
}

// created writes the header of a stream that a command has created, or refuses the command if there are too many.
func (s *Speculation) created(f *fork, t *topic, res *Result) (bool, error) {
	if s.streamsFull() {
		f.scratch.dropTopic(t)
		*res = Result{Code: errs.TooManyTopics}
		return false, nil
	}
	s.streams.created++
	s.effects.streams++
	err := s.overlay.PutStream(keyOf(t.name), kv.Expiry{})
	return err == nil, err
}

// noteChanges reports whether a command changed any of its topics or groups, and marks changed topics as written for WATCH.
func (s *Speculation) noteChanges(u *streamUse, topics []*topic) (changed bool) {
	for _, t := range topics {
		if t == nil {
			continue
		}
		if t.changed != 0 {
			s.keys[t.name] = true
		}
		g := groupsOf(t).groups[u.group]
		changed = changed || t.dirty || u.named && g != nil && g.dirty
	}
	return changed
}

// dropsReferences reports whether a command can change pending lists without removing an entry.
func dropsReferences(c Command) bool {
	del, ok := c.(*StreamDelete)
	return ok && del.Refs == DelRef
}

// guardCommand adds to the guard what a recorded command depends on.
func (s *Speculation) guardCommand(f *fork, u *streamUse, c Command, topics []*topic) {
	guard := &s.streams.guard
	if add, ok := c.(*StreamAdd); ok && add.Large != nil {
		guard.uploads = append(guard.uploads, add.Large.Upload)
	}
	for _, t := range topics {
		if t == nil || !u.named {
			continue
		}
		// The result depends on the next lease end, which frees room in a full group and can add dead letters.
		if g := groupsOf(t).groups[u.group]; g != nil && (!f.scratch.Groups.hasRoom(g) || c.Kind() == CmdParked) {
			f.dependOn(g.nextRoom())
		}
	}
	if f.until != order.Never && !u.level3 {
		guard.until = min(f.until, cmp.Or(guard.until, order.Never))
	}
}

// replicatedStream rewrites c so that applying it later has the same effect that it just had in the fork.
func replicatedStream(f *fork, t *topic, c Command, res *Result, removed bool) (_ Command, err error) {
	switch c := c.(type) {
	case *StreamAdd:
		add := *c
		if add.Token == "" { // with a token, the ID follows from the script's time
			add.By, add.ID = AddExplicit, res.Published.Stream
		}
		add.Trim, err = replicatedTrim(f, t, c.Trim, removed)
		return &add, err
	case *StreamTrim:
		trim := *c
		trim.Trim, err = replicatedTrim(f, t, c.Trim, removed)
		return &trim, err
	}
	return c, nil
}

// replicatedTrim returns a trim that removes the same entries, however many have expired meanwhile.
func replicatedTrim(f *fork, t *topic, trim Trim, removed bool) (Trim, error) {
	switch {
	case !removed:
		return Trim{}, nil
	case !t.expires || trim.Refs == Acked:
		return trim, nil
	}
	first, err := f.scratch.Topics.firstID(t, f.scratch.stamp.Cluster)
	if first == (StreamID{}) {
		return Trim{By: TrimMaxLen, Refs: trim.Refs}, err
	}
	return Trim{By: TrimMinID, MinID: first, Refs: trim.Refs}, err
}

// uploadBody returns the encoded fields of an XADD that is too large to replicate inline, or nil for any other command.
func (s *Speculation) uploadBody(c Command) (body []byte, contentType string, err error) {
	add, ok := c.(*StreamAdd)
	if !ok || s.txn == nil || !s.txn.needsUpload(add) {
		return nil, "", nil
	}
	size := fieldsLen(add.Fields)
	if size > limits.StreamEntryBytesMax {
		return nil, "", errs.Of(errs.MessageTooLarge)
	}
	b := bytes.NewBuffer(make([]byte, 0, size+size/8))
	contentType, err = WriteFields(b, add.Fields)
	return b.Bytes(), contentType, err
}

// Query runs a stream query of a transaction. For QueryKeys it returns only the keys' types. An error is an ordinary query error, unless
// Ended reports true.
func (s *Speculation) Query(q *Query) (Answer, error) {
	if q.Kind == QueryKeys {
		return s.keyTypes(q.Stream.Keys)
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

func (s *Speculation) keyTypes(names []string) (Answer, error) {
	out := &StreamAnswer{}
	return Answer{Stream: out}, s.locked(func() error {
		for _, name := range names {
			stat, err := s.overlay.Stat(keyOf(name))
			if err != nil {
				return err
			}
			out.Keys = append(out.Keys, KeyInfo{Name: name, Type: keyTypes[stat.Kind]})
		}
		return nil
	})
}

// query runs a query once. The result may be truncated at the size limit of one Answer.
func (s *Speculation) query(q *Query) (a Answer, err error) {
	u, err := queryUse(q)
	if err != nil {
		return a, err
	}
	var entries []*StreamEntry
	err = s.onFork(func(f *fork) error {
		topics, err := s.prepare(f, &u, make([]*topic, 0, 1))
		if err != nil {
			return err
		}
		if a, err = f.answer(q); err != nil || a.Stream == nil {
			return err
		}
		if a.Stream.Info != nil {
			a.Stream.Info.GroupCount += f.uncopied(topics[0])
		}
		entries = answerEntries(a.Stream)
		return f.loadAdded(entries)
	})
	if err == nil && len(entries) > 0 {
		err = s.load(entries)
		a.Stream.DropGone()
	}
	return a, err
}

// readRest completes a truncated read page by page, so that the engine is never locked for long.
func (s *Speculation) readRest(q *Query, read *StreamRead) error {
	rest := StreamQuery{Start: q.Stream.Start, End: q.Stream.End, Reverse: q.Stream.Reverse}
	if q.Kind == QueryStreamRead {
		rest.Start, rest.End = nextID(read.From), StreamIDMax
	}
	for size, counted := 0, 0; read.Cut; {
		for ; counted < len(read.Entries); counted++ {
			size += fieldsLen(read.Entries[counted].Fields) + streamEntryWork
		}
		if size > limits.TransactionBytesMax {
			return errs.New(errs.ReplyTooLarge, "a script can read at most %d MiB of a stream with one command: use COUNT", limits.TransactionBytesMax>>20)
		}
		if n := len(read.Entries); n > 0 && rest.Reverse {
			rest.End = prevID(read.Entries[n-1].ID)
		} else if n > 0 {
			rest.Start = nextID(read.Entries[n-1].ID)
		}
		if q.Stream.Count > 0 {
			rest.Count = q.Stream.Count - uint64(len(read.Entries))
		}
		a, err := s.query(&Query{Kind: QueryStreamRange, Topic: read.Key, Stream: &rest})
		if err != nil {
			return err
		}
		read.Entries, read.Cut = append(read.Entries, a.Stream.Reads[0].Entries...), a.Stream.Reads[0].Cut
	}
	return nil
}

// load fills the fields of stored entries, outside the engine's lock. A failure ends the speculation.
func (s *Speculation) load(entries []*StreamEntry) error {
	s.sh.dbMu.RLock()
	err := s.sh.Topics.loadEntries(entries)
	s.sh.dbMu.RUnlock()
	for _, entry := range entries {
		if err == nil && locationOf(entry).large != nil {
			err = s.loadParts(entry)
		}
		if s.spend(streamEntryWork + fieldsLen(entry.Fields)); err == nil && s.txn != nil {
			err = s.txn.checkLimits()
		}
	}
	if errs.CodeOf(err) == errs.MessageNotFound { // it has expired or was removed meanwhile
		err = errConflict
	}
	s.err = cmp.Or(s.err, err)
	return s.err
}

// loadParts completes a large entry. As on the Valkey port, a body above limits.StreamEntryBytesMax shows only its size.
func (s *Speculation) loadParts(entry *StreamEntry) error {
	l := *locationOf(entry).large
	if !l.Fields && l.Bytes > limits.StreamEntryBytesMax {
		return nil
	}
	body := make([]byte, 0, l.Bytes)
	for number := range l.Parts {
		part, err := s.streams.fork.loadPart(l, number)
		if err != nil {
			return err
		}
		body = append(body, part...)
	}
	return entry.SetBody(body)
}
