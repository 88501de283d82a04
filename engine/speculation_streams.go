package engine

import (
	"math"
	"slices"
	"sort"
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// streamOverlay is a stream as a speculation sees it: what is left of the applied entries, followed by the added ones.
type streamOverlay struct {
	// base is an empty topic for a stream that the speculation has created.
	base *topic
	last StreamID
	// left counts the entries of base that remain. They are the live ones from offset floor on, without those in deleted and without the
	// first trimmed of the rest. Only a read turns trimmed into an offset.
	left, floor, trimmed uint64
	deleted              map[uint64]bool
	added                []StreamEntry
}

func (v *streamOverlay) length() uint64 { return v.left + uint64(len(v.added)) }

func notFromScripts(what string) error {
	return errs.New(errs.Unsupported, "%s is not allowed from scripts in Tercet", what)
}

// overlayStreams implements kv.Streams.
type overlayStreams Speculation

func (o *overlayStreams) DropStream(db int, key []byte) {
	o.streams[kv.Qualify(db, key)] = nil
	o.removals++
}

func (o *overlayStreams) ExpireStream(int, []byte, kv.Expiry) { o.removals++ }

func (o *overlayStreams) MoveStream(from, to kv.Key) error {
	if !o.e.validTopicName(kv.Qualify(to.DB, to.Name)) {
		return errs.Of(errs.InvalidName)
	}
	v, err := (*Speculation)(o).stream(kv.Qualify(from.DB, from.Name))
	if err == nil {
		o.streams[kv.Qualify(to.DB, to.Name)] = v
	}
	return err
}

// CopyStream is refused because whether the engine can copy a stream depends on its groups and on the rest of the entry.
func (o *overlayStreams) CopyStream(_, _ kv.Key) error { return notFromScripts("COPY of a stream") }

func (o *overlayStreams) FlushStreams(int) { o.err = notFromScripts("flushing a database") }

// stream returns the overlay of a stream whose header exists.
func (s *Speculation) stream(name string) (*streamOverlay, error) {
	if v := s.streams[name]; v != nil {
		return v, nil
	}
	t := s.e.topics[name]
	if t == nil {
		return nil, errs.New(errs.Internal, "the stream %q has a header and no topic", name)
	}
	n, err := s.e.length(t, s.now.Cluster)
	s.streams[name] = &streamOverlay{base: t, last: t.last, left: n}
	return s.streams[name], err
}

// openStream returns the stream under a name, or nil for a missing key.
func (s *Speculation) openStream(name string) (*streamOverlay, error) {
	if v := s.streams[name]; v != nil {
		return v, nil
	}
	s.streamNames[strings.Clone(name)] = true
	switch stat, err := s.overlay.Stat(keyOf(name)); {
	case err != nil || stat.Kind == kv.KindNone:
		return nil, err
	case stat.Kind != kv.KindStream:
		return nil, errs.Of(errs.WrongType)
	}
	return s.stream(strings.Clone(name))
}

// Apply runs a StreamAdd of one entry, a StreamTrim or a StreamDelete. An error is the command's refusal, unless the speculation has Ended.
func (s *Speculation) Apply(c Command) (res Result, err error) {
	err = s.locked(func() error {
		switch c := c.(type) {
		case *StreamAdd:
			return s.add(c, &res)
		case *StreamTrim:
			v, err := s.openStream(c.Key)
			if v != nil && err == nil {
				res.Count, err = s.trim(v, &c.Trim)
			}
			s.recordRemoval(c, c.Key, res.Count)
			return err
		case *StreamDelete:
			v, err := s.openStream(c.Key)
			for i := 0; v != nil && err == nil && i < len(c.IDs); i++ {
				var found bool
				if found, err = s.deleteEntry(v, c.IDs[i]); found {
					res.Count++
				}
			}
			s.recordRemoval(c, c.Key, res.Count)
			return err
		}
		return errs.Of(errs.BadRequest)
	})
	return res, err
}

func (s *Speculation) recordRemoval(c Command, name string, removed int64) {
	if removed > 0 {
		s.removals++
		s.keys[strings.Clone(name)] = true
		s.record(c, false)
	}
}

// add makes every check of Engine.add, because the recorded command must not be refused.
func (s *Speculation) add(c *StreamAdd, res *Result) error {
	if c.Token != "" || c.Delay != 0 || c.Retention != 0 || c.Trim.Refs == Acked {
		return notFromScripts("XADD with IDMP, DELAY, RETENTION or ACKED")
	}
	v, err := s.openStream(c.Key)
	if err != nil {
		return err
	}
	key, created := keyOf(c.Key), v == nil
	if created {
		v = &streamOverlay{base: &topic{}}
	}
	id, code := addID(c.By, c.ID, v.last)
	ok := id.leaves(s.e.idsFor(v.base, 0))
	if c.By == AddAuto {
		id, ok = (&topic{last: v.last}).nextStreamID(uint64(s.now.Wall), s.e.idsFor(v.base, 1))
	}
	size, settings := fieldsLen(c.Fields), &v.base.settings
	switch {
	case size > limits.FieldsBytesMax || settings.MessageBytesMax > 0 && int64(size) > settings.MessageBytesMax:
		code = errs.MessageTooLarge
	case created && c.NoCreate:
		code = errs.TopicNotFound
	case code != errs.OK:
	case created && !s.e.validTopicName(c.Key):
		code = errs.InvalidName
	case created && len(s.e.topics)+s.created >= limits.TopicsMax:
		code = errs.TooManyTopics
	case settings.DepthMax > 0 && v.length()+v.base.delayed >= settings.DepthMax:
		code = errs.TopicFull
	case !ok:
		code = errs.StreamExhausted
	}
	if res.Code = code; code != errs.OK {
		return nil
	}
	name := kv.Qualify(key.DB, key.Name) // c.Key belongs to the caller
	if created {
		if err := s.overlay.PutStream(key, kv.Expiry{}); err != nil {
			return err
		}
		s.streams[name] = v
		s.created++
		s.effects.streams++
	}
	s.keys[name] = true
	v.last, res.Published.Stream = id, id
	v.added = append(v.added, StreamEntry{ID: id, Fields: slices.Clone(c.Fields)})
	s.record(&StreamAdd{Key: name, By: AddExplicit, ID: id, Trim: c.Trim, Fields: c.Fields}, true)
	removed, err := s.trim(v, &c.Trim)
	s.removals += int(min(removed, 1))
	return err
}

// trim is Engine.trim on the overlay.
func (s *Speculation) trim(v *streamOverlay, c *Trim) (int64, error) {
	var n uint64
	switch {
	case c.Refs == Acked:
		return 0, notFromScripts("trimming with ACKED")
	case c.By == TrimMaxLen:
		n = v.length() - min(v.length(), c.MaxLen)
	case c.By == TrimMinID:
		var err error
		if n, err = s.storedBelow(v, c.MinID); err != nil {
			return 0, err
		}
		n += uint64(v.search(c.MinID))
	}
	n = c.bound(n, n == v.length())
	stored := min(n, v.left)
	v.left, v.trimmed, v.added = v.left-stored, v.trimmed+stored, v.added[n-stored:]
	return int64(n), nil
}

// search returns the place of the first added entry whose ID is not below id.
func (v *streamOverlay) search(id StreamID) int {
	return sort.Search(len(v.added), func(i int) bool { return !v.added[i].ID.less(id) })
}

// remainingBelow counts the live entries of the base from floor to an offset that are not deleted.
func (s *Speculation) remainingBelow(v *streamOverlay, to uint64) (uint64, error) {
	if to <= v.floor {
		return 0, nil
	}
	below, err := s.e.liveBelow(v.base, v.floor, s.now.Cluster)
	if err != nil {
		return 0, err
	}
	n, err := s.e.liveBelow(v.base, to, s.now.Cluster)
	for off := range v.deleted {
		if off >= v.floor && off < to {
			below++
		}
	}
	return n - min(n, below), err
}

// raiseFloor moves the floor past the trimmed entries.
func (s *Speculation) raiseFloor(v *streamOverlay) (err error) {
	if v.trimmed == 0 {
		return nil
	}
	v.floor += uint64(sort.Search(int(v.base.next-v.floor), func(i int) bool {
		n, failed := s.remainingBelow(v, v.floor+uint64(i))
		if failed != nil {
			err = failed
		}
		return err != nil || n >= v.trimmed
	}))
	v.trimmed = 0
	return err
}

// storedBelow counts the remaining entries of the base whose IDs are below id.
func (s *Speculation) storedBelow(v *streamOverlay, id StreamID) (uint64, error) {
	if v.left == 0 {
		return 0, nil
	}
	b, i, err := s.e.from(v.base, id, s.now.Cluster)
	if err != nil || b == nil {
		return v.left, err
	}
	n, err := s.remainingBelow(v, b.base+uint64(i))
	return min(n-min(n, v.trimmed), v.left), err
}

func (s *Speculation) deleteEntry(v *streamOverlay, id StreamID) (found bool, err error) {
	if i := v.search(id); i < len(v.added) && v.added[i].ID == id {
		v.added = slices.Delete(v.added, i, i+1)
		return true, nil
	}
	if err := s.raiseFloor(v); err != nil || v.left == 0 {
		return false, err
	}
	b, i, err := s.e.entryAt(v.base, id, s.now.Cluster)
	if err != nil || b == nil {
		return false, err
	}
	off := b.base + uint64(i)
	if off < v.floor || v.deleted[off] {
		return false, nil
	}
	if v.deleted == nil {
		v.deleted = map[uint64]bool{}
	}
	v.deleted[off] = true
	v.left--
	return true, nil
}

// Query answers QueryStreamLen, QueryStreamRange and QueryStreamRead, and QueryKeys with the types alone. An error is the query's
// refusal, unless the speculation has Ended.
func (s *Speculation) Query(q *Query) (Answer, error) {
	out := &StreamAnswer{}
	s.e.dbMu.RLock()
	defer s.e.dbMu.RUnlock()
	err := s.locked(func() error { return s.answer(q, out) })
	if err == nil {
		s.err = s.e.loadEntries(out.entries())
		err = s.err
	}
	out.DropGone()
	a := Answer{Stream: out}
	if err == nil && (len(a.InParts()) > 0 || slices.ContainsFunc(out.Reads, func(r StreamRead) bool { return r.Cut })) {
		err = errs.New(errs.ReplyTooLarge, "a script can read at most %d MiB of stream entries with one command: use COUNT", answerBytes>>20)
	}
	return a, err
}

func (s *Speculation) answer(q *Query, out *StreamAnswer) error {
	room := &answerRoom{left: answerBytes}
	switch q.Kind {
	case QueryKeys:
		for _, name := range q.Stream.Keys {
			stat, err := s.overlay.Stat(keyOf(name))
			if err != nil {
				return err
			}
			out.Keys = append(out.Keys, KeyInfo{Name: name, Type: keyTypes[stat.Kind]})
		}
		return nil
	case QueryStreamLen:
		v, err := s.openStream(q.Topic)
		if v != nil {
			out.Count = v.length()
		}
		return err
	case QueryStreamRange:
		out.Reads = []StreamRead{{Key: q.Topic}}
		return s.readRange(q.Stream, room, &out.Reads[0])
	case QueryStreamRead:
		return s.readStreams(q.Stream, room, out)
	default:
		return errs.Of(errs.BadRequest)
	}
}

func (s *Speculation) readStreams(q *StreamQuery, room *answerRoom, out *StreamAnswer) error {
	if q.Total != 0 || q.Size != 0 {
		return notFromScripts("XREAD with MAXCOUNT or MAXSIZE")
	}
	for _, p := range q.Streams {
		start, ok := p.ID.Next()
		span := StreamQuery{Start: start, End: StreamIDMax, Count: q.Count}
		switch {
		case p.Tail:
			span = StreamQuery{End: StreamIDMax, Count: 1, Reverse: true}
		case p.New || !ok:
			span = StreamQuery{Start: StreamIDMax} // empty, but the key's type is checked
		}
		read := StreamRead{Key: p.Key}
		if err := s.readRange(&span, room, &read); err != nil {
			return err
		}
		out.Reads = append(out.Reads, read)
	}
	return nil
}

// readRange reads the entries of read.Key from q.Start to q.End.
func (s *Speculation) readRange(q *StreamQuery, room *answerRoom, read *StreamRead) error {
	v, err := s.openStream(read.Key)
	if v == nil || err != nil || q.End.less(q.Start) {
		return err
	}
	count := uint64(math.MaxInt64)
	if q.Count > 0 {
		count = q.Count
	}
	added := v.added[v.search(q.Start):]
	added = added[:sort.Search(len(added), func(i int) bool { return q.End.less(added[i].ID) })]
	if q.Reverse {
		for i := len(added) - 1; i >= 0 && count > 0; i-- {
			read.Entries = append(read.Entries, added[i])
			count--
		}
		return s.readStored(v, q, count, room, read)
	}
	err = s.readStored(v, q, count, room, read)
	read.Entries = append(read.Entries, added[:min(uint64(len(added)), count-uint64(len(read.Entries)))]...)
	return err
}

// readStored appends at most count of the base's remaining entries to read.
func (s *Speculation) readStored(v *streamOverlay, q *StreamQuery, count uint64, room *answerRoom, read *StreamRead) error {
	if count == 0 || v.left == 0 {
		return nil
	}
	if err := s.raiseFloor(v); err != nil {
		return err
	}
	b, i, err := s.e.firstLive(v.base, nil, v.floor, s.now.Cluster, false)
	if err != nil || b == nil {
		return err
	}
	start, walk := q.Start, s.e.forward
	if first := b.streamOf(i); start.less(first) {
		start = first
	}
	if q.Reverse {
		walk = s.e.backward
	}
	var stored StreamRead
	err = walk(v.base, start, q.End, count+uint64(len(v.deleted)), s.now.Cluster, room, &stored)
	entries := slices.DeleteFunc(stored.Entries, func(e StreamEntry) bool { return v.deleted[e.offset] })
	read.Entries = append(read.Entries, entries[:min(uint64(len(entries)), count)]...)
	read.Cut = stored.Cut && uint64(len(entries)) < count
	return err
}
