package session

import (
	"cmp"
	"container/list"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Connections is the store.StatePart with a record for each connection of a connector that has written lately. Unlike
// a Session, a record belongs to no node, needs no command to open it, and is checkpointed only after a change.
type Connections struct {
	// Release is given the upload of each large result that is dropped.
	Release func(upload uint64)

	byID map[proto.ConnectionID]*connection
	// all has the records, and keeping those that have results, the least recently used first. uses counts the uses.
	all, keeping list.List
	uses         uint64
	// dropped is the log index of the last use of any record that is gone. A missing record proves nothing about a
	// command that was sent before that.
	dropped uint64
	bytes   int
	// changed has the records that the next checkpoint writes or deletes.
	changed map[proto.ConnectionID]bool
}

// Now is the place of an entry in the log, and its cluster time.
type Now struct {
	Index uint64
	Time  int64
}

// Reset implements store.StatePart.
func (cs *Connections) Reset() {
	*cs = Connections{
		Release: cs.Release, byID: map[proto.ConnectionID]*connection{}, changed: map[proto.ConnectionID]bool{},
	}
}

// Admits reports whether a sender's commands may take effect.
func (cs *Connections) Admits(s *proto.Sender) bool {
	if c := cs.byID[s.Connection]; c != nil {
		return s.Epoch >= c.epoch
	}
	return s.Since >= cs.dropped // otherwise the fence may have gone with the record
}

// Recall returns the result that is kept under a tag's number.
func (cs *Connections) Recall(t *proto.Tag) proto.Result {
	if c := cs.byID[t.Connection]; c != nil {
		if i, found := c.find(t.Number); found {
			if r, err := proto.DecodeResult(c.results[i].encoded); err == nil {
				r.Repeat = true
				return r
			}
		}
	}
	return proto.Result{Code: errs.OutcomeUnknown}
}

// Record follows a tagged command that has been applied. A connection's first one makes its record.
func (cs *Connections) Record(t *proto.Tag, r *proto.Result, now Now) {
	c := cs.use(&t.Sender, now)
	switch {
	case t.Number+t.Count <= c.knownFrom:
	case t.Mode == proto.TagUndo:
		if i, found := c.find(t.Number); found && r.Code == errs.OK {
			cs.drop(c, i, i+1)
		}
	case t.Mode == proto.TagContinue:
		cs.keep(c, t.Span, &proto.Result{Code: errs.OutcomeUnknown})
	default:
		cs.keep(c, t.Span, r)
	}
	cs.bound(c)
}

// Resume begins an epoch, unless a later one has begun.
func (cs *Connections) Resume(cmd *proto.Resume, now Now) (_ proto.Resumed, ok bool) {
	admitted := cs.Admits(&cmd.Sender)
	if !admitted && cs.byID[cmd.Connection] != nil {
		return proto.Resumed{}, false
	}
	c := cs.use(&cmd.Sender, now)
	if !admitted {
		c.knownFrom = max(c.knownFrom, cmd.Next)
	}
	cs.bound(c)
	resumed, room := proto.Resumed{KnownFrom: c.knownFrom}, limits.EntryBytesMax/2
	for i := range c.results {
		span := c.results[i].Span
		room -= len(span.Earlier)
		if room < 0 { // the result must fit in a frame between nodes
			span.Earlier = nil
		}
		resumed.Kept = append(resumed.Kept, span)
	}
	return resumed, true
}

// use returns a sender's record, without the results that the connector has.
func (cs *Connections) use(s *proto.Sender, now Now) *connection {
	c := cs.byID[s.Connection]
	if c == nil {
		c = &connection{id: s.Connection}
		cs.add(c)
	}
	cs.uses++
	c.epoch, c.use, c.used = max(c.epoch, s.Epoch), cs.uses, now
	cs.changed[c.id] = true
	cs.all.MoveToBack(c.inAll)
	if c.inKeeping != nil {
		cs.keeping.MoveToBack(c.inKeeping)
	}
	c.knownFrom = max(c.knownFrom, s.Lowest)
	answered := 0
	for answered < len(c.results) && c.end(answered) <= c.knownFrom {
		answered++
	}
	cs.drop(c, 0, answered)
	return c
}

func (cs *Connections) add(c *connection) {
	cs.byID[c.id], c.inAll = c, cs.all.PushBack(c)
	cs.bytes += c.bytes
	if len(c.results) > 0 {
		c.inKeeping = cs.keeping.PushBack(c)
	}
}

// keep stores a result in the record that was used last.
func (cs *Connections) keep(c *connection, span proto.Span, r *proto.Result) {
	i, found := c.find(span.Number)
	span.Earlier = slices.Clone(span.Earlier)
	if found {
		span.Earlier = append(span.Earlier, c.results[i].Earlier...)
		cs.drop(c, i, i+1)
	}
	k := newKept(span, r)
	c.results = slices.Insert(c.results, i, k)
	c.bytes, cs.bytes = c.bytes+k.size(), cs.bytes+k.size()
	if c.inKeeping == nil {
		c.inKeeping = cs.keeping.PushBack(c)
	}
}

// drop removes the results of a record from one position to another.
func (cs *Connections) drop(c *connection, from, to int) {
	for i := from; i < to; i++ {
		k := &c.results[i]
		c.bytes, cs.bytes = c.bytes-k.size(), cs.bytes-k.size()
		if k.upload != 0 {
			cs.Release(k.upload)
		}
	}
	c.remove(from, to)
	if len(c.results) == 0 && c.inKeeping != nil {
		cs.keeping.Remove(c.inKeeping)
		c.inKeeping = nil
	}
}

// forget drops a record's first n results, whose commands then have an unknown outcome.
func (cs *Connections) forget(c *connection, n int) {
	for i := range n {
		c.knownFrom = max(c.knownFrom, c.end(i))
	}
	cs.drop(c, 0, n)
	cs.changed[c.id] = true
}

// bound enforces the limits after a use of c. The connections that have been idle longest give way, since their
// replies have almost certainly arrived.
func (cs *Connections) bound(c *connection) {
	for c.bytes > limits.ConnectionResultBytesMax {
		cs.forget(c, 1)
	}
	for cs.bytes > limits.ConnectionResultsSharedBytes {
		idle := cs.keeping.Front().Value.(*connection)
		cs.forget(idle, len(idle.results))
	}
	if len(cs.byID) > limits.ConnectionRecordsMax {
		cs.removeOldest()
	}
}

// Expire removes the records that have not been used for limits.ConnectionRecordLife.
func (cs *Connections) Expire(now int64) {
	life := limits.ConnectionRecordLife.Milliseconds()
	for cs.all.Len() > 0 && now-cs.all.Front().Value.(*connection).used.Time > life {
		cs.removeOldest()
	}
}

// Postpone keeps a jump of the virtual clock from expiring the records.
func (cs *Connections) Postpone(ms int64) {
	for id, c := range cs.byID {
		c.used.Time += ms
		cs.changed[id] = true
	}
}

func (cs *Connections) removeOldest() {
	c := cs.all.Remove(cs.all.Front()).(*connection)
	cs.forget(c, len(c.results))
	delete(cs.byID, c.id)
	cs.dropped = max(cs.dropped, c.used.Index)
}

// appendHead appends the table's own row, whose key has no connection.
func (cs *Connections) appendHead(b []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(append(b, store.RowVersion), cs.uses), cs.dropped)
}

// Load implements store.StatePart.
func (cs *Connections) Load(scan store.ScanFunc) error {
	var loaded []*connection
	err := scan(store.RowConnection, func(key, row []byte) error {
		r := proto.NewReader(row)
		if version := r.Byte(); version != store.RowVersion {
			return store.RowError(store.RowConnection, version)
		}
		hi, _ := store.KeyPart(key, 0)
		if lo, ok := store.KeyPart(key, 1); ok {
			loaded = append(loaded, readConnection(&r, proto.ConnectionID{Hi: hi, Lo: lo}))
		} else {
			cs.uses, cs.dropped = r.Uvarint(), r.Uvarint()
		}
		return r.Err()
	})
	slices.SortFunc(loaded, func(a, b *connection) int { return cmp.Compare(a.use, b.use) })
	for _, c := range loaded {
		cs.add(c)
	}
	return err
}

// Save implements store.StatePart.
func (cs *Connections) Save(w *store.CheckpointWriter) {
	if len(cs.changed) == 0 {
		return
	}
	w.Put(cs.appendHead(nil), store.RowConnection)
	ascending := func(a, b proto.ConnectionID) int { return cmp.Or(cmp.Compare(a.Hi, b.Hi), cmp.Compare(a.Lo, b.Lo)) }
	for _, id := range slices.SortedFunc(maps.Keys(cs.changed), ascending) {
		if c := cs.byID[id]; c != nil {
			w.Put(c.appendRow([]byte{store.RowVersion}), store.RowConnection, id.Hi, id.Lo)
		} else {
			w.Delete(store.RowConnection, id.Hi, id.Lo)
		}
	}
	cs.changed = map[proto.ConnectionID]bool{}
}

// AppendHash implements store.StatePart. It adds nothing before the first record, as in the releases without this table.
func (cs *Connections) AppendHash(b []byte) []byte {
	if cs.uses == 0 {
		return b
	}
	b = cs.appendHead(b)
	var row []byte
	for e := cs.all.Front(); e != nil; e = e.Next() {
		c := e.Value.(*connection)
		row = c.appendRow(binary.AppendUvarint(binary.AppendUvarint(row[:0], c.id.Hi), c.id.Lo))
		b = binary.LittleEndian.AppendUint64(b, xxhash.Sum64(row))
	}
	return b
}
