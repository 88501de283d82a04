package stream

import (
	"errors"
	"slices"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/budget"
)

// A query shows the streams as they were when it began, although it releases the engine's lock to load
// fields and between the pages of a long range. Entries never change, so only a removal can spoil it.
// It then starts again, and holds the lock for longer. Pending entries do change: see listInSteps.

// locking says for how long an attempt holds the lock.
type locking uint8

const (
	perPage locking = iota
	whileListing
	whileLoading
)

const (
	// pageBytes is the size of the pages after the first, and loadEntriesMax bounds one load of fields.
	pageBytes, loadEntriesMax = 256 << 10, 8192
	// entryMemory is the memory of an entry beside what a page counts for it.
	entryMemory = 128
)

var errRemoved = errors.New("entries were removed during the read")

// Query answers a query outside a transaction, and loads the entries' fields. DBMu must be held.
func Query(sh *shard.Shard, q *proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryStreamRest && q.Stream != nil {
		a, _ := query.Serve(q, func(r query.StreamRest) ([]proto.StreamEntry, error) { return slices.Clone(r.Entries), nil })
		return a, sh.Topics.LoadEntries(proto.AnswerEntries(a.Stream))
	}
	for hold := perPage; ; hold++ {
		try := attempt{sh: sh, q: q, hold: hold}
		a, err := try.run()
		if err == nil {
			return a, nil
		} else if !errors.Is(err, errRemoved) {
			return proto.Answer{}, err
		}
	}
}

type attempt struct {
	sh   *shard.Shard
	q    *proto.Query
	hold locking
	// size is the memory of the pages after the first.
	size int64
	// checked is size when it was last known to fit.
	checked int64
	grant   budget.Grant
}

func (try *attempt) run() (proto.Answer, error) {
	defer try.grant.Release()
	a, err := try.listEntries()
	if err == nil && try.hold != whileLoading {
		err = try.load(proto.AnswerEntries(a.Stream))
	}
	return a, err
}

// listEntries builds the answer, in which fields may be missing.
func (try *attempt) listEntries() (a proto.Answer, err error) {
	sh, q := try.sh, try.q
	sh.Store.Mu.RLock()
	defer sh.Store.Mu.RUnlock()
	defer sh.Store.RecoverPageFault(&err)
	room, long := &proto.ReplyBudget{Left: proto.AnswerBytes}, q.Max > proto.AnswerBytes && q.Stream != nil
	var pause func(func())
	if q.Kind == proto.QueryPendingRange {
		room.Left = max(room.Left, int64(q.Max))
		pause = try.yield()
	}
	switch a, err = AnswerInSteps(sh, q, room, pause); {
	case err != nil || !long:
	case q.Kind == proto.QueryPendingRange:
		if n := len(a.Stream.Pending.Entries); n < q.Max/pendingEntryBytes {
			a.Stream.Count = uint64(n)
		}
	case q.Stream.Total == 0 && q.Stream.Size == 0:
		err = try.finish(a.Stream)
	}
	if err == nil && try.hold == whileLoading {
		err = sh.Topics.LoadEntriesLocked(proto.AnswerEntries(a.Stream))
		a.Stream.DropGone()
	}
	return a, err
}

// load loads fields without the lock.
func (try *attempt) load(entries []*proto.StreamEntry) error {
	for some := range slices.Chunk(entries, loadEntriesMax) {
		if err := try.sh.Topics.LoadEntries(some); err != nil {
			return err
		}
		if slices.ContainsFunc(some, func(e *proto.StreamEntry) bool { return e.Deleted }) {
			return errRemoved
		}
	}
	return nil
}

// finish adds pages to the reads that are cut, up to Query.Max bytes.
func (try *attempt) finish(a *proto.StreamAnswer) error {
	r := reader{Shard: try.sh, now: max(try.q.Now, try.sh.Store.Stamp.Cluster)}
	var cursors []cursor
	for i := range a.Reads {
		if read := &a.Reads[i]; read.Cut {
			cursors = append(cursors, newCursor(r.Topics.ByName[read.Key], try.q, read))
		}
	}
	if err := try.pause(a, func() {}); err != nil {
		return err
	}
	for _, c := range cursors {
		for c.read.Cut && try.size+proto.AnswerBytes < int64(try.q.Max) {
			if err := try.fit(); err != nil && try.q.Kind == proto.QueryStreamRead {
				return nil // XREAD returns what fits
			} else if err != nil {
				return err
			}
			r.room = &proto.ReplyBudget{Left: pageBytes}
			page, err := c.next(r)
			if err != nil {
				return err
			}
			try.size += int64(proto.RecordSize(uint64(pageBytes-r.room.Left))) + int64(len(page.Entries))*entryMemory
			add := func() { c.read.Entries, c.read.Cut = append(c.read.Entries, page.Entries...), page.Cut }
			if err := try.pause(&proto.StreamAnswer{Reads: []proto.StreamRead{page}}, add); err != nil {
				return err
			}
		}
	}
	return nil
}

// fit checks that there is memory for the reply, whose buffer is copied as it grows.
func (try *attempt) fit() (err error) {
	if try.size < try.checked+budget.Step {
		return nil
	}
	try.checked = try.size
	need := budget.Entries(try.size)
	if try.hold != perPage {
		need = budget.StoredEntries(try.size)
	}
	_ = try.pause(&proto.StreamAnswer{}, func() { err = try.sh.Keyspace.Reserve(&try.grant, need) }) // there is nothing to load
	return err
}

// pause calls then. If the attempt locks per page, it releases the lock meanwhile, and first loads the page.
func (try *attempt) pause(page *proto.StreamAnswer, then func()) (err error) {
	if try.hold == perPage {
		try.sh.Store.Mu.RUnlock()
		defer try.sh.Store.Mu.RLock()
		err = try.load(proto.AnswerEntries(page))
	}
	then()
	return err
}

// yield returns a function that pauses. It has its own copy of the attempt, which can then stay on the stack for other queries.
func (try *attempt) yield() func(func()) {
	own := &attempt{sh: try.sh, hold: try.hold}
	return func(then func()) { _ = own.pause(&proto.StreamAnswer{}, then) } // there is nothing to load
}

// cursor continues a read within the entries that its stream had at the start.
type cursor struct {
	query.StreamRange
	read *proto.StreamRead
	// The other fields describe the stream at the start.
	t                            *topic.Topic
	version, first, gone, marked uint64
}

func newCursor(t *topic.Topic, q *proto.Query, read *proto.StreamRead) cursor {
	asked, _ := query.StreamRange{}.Unpack(*q) // it cannot fail, and an XREAD has the same Count
	c := cursor{asked, read, t, t.Version(), t.First(), t.Gone(), t.Marked()}
	if q.Kind == proto.QueryStreamRead {
		c.Start, c.End, c.Reverse = proto.NextID(read.From), proto.StreamIDMax, false
	}
	if proto.Less(t.LastID(), c.End) {
		c.End = t.LastID()
	}
	return c
}

// next returns the next page, or errRemoved if it may lack an entry.
func (c *cursor) next(r reader) (page proto.StreamRead, err error) {
	t, rest, unread := c.t, c.StreamRange, max(c.first, c.gone)
	if r.Topics.ByInc[t.Inc] != t || t.Rewound() && t.Version() != c.version {
		return page, errRemoved
	}
	if n := len(c.read.Entries); n > 0 {
		if last := &c.read.Entries[n-1]; c.Reverse {
			rest.End = proto.PrevID(last.ID)
		} else {
			rest.Start, unread = proto.NextID(last.ID), proto.LocationOf(last).Offset+1
		}
		rest.Count -= min(rest.Count, uint64(n))
	}
	if c.Reverse {
		err = r.backward(t, rest.Start, rest.End, rest.Count, &page)
	} else {
		err = r.forward(t, rest.Start, rest.End, rest.Count, &page)
	}
	// A trim lowers Marked, and so can hide a deletion.
	deleted := t.Marked() != 0 && (t.Marked() != c.marked || t.First() != c.first)
	endsEarlier := c.Reverse && (page.Cut || rest.Count > 0 && uint64(len(page.Entries)) == rest.Count)
	if err == nil && (deleted || max(t.First(), t.Gone()) > unread && !endsEarlier) {
		err = errRemoved
	}
	return page, err
}
