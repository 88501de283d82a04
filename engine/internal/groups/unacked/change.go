package unacked

import (
	"cmp"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// Init makes s an empty set.
func (s *Set) Init(p *Pager, g Group) {
	s.group, s.pager, s.totals, s.shift = g, p, &p.totals, p.chunkShift()
}

// Close takes the set of a deleted group out of the shard's memory and counts, and lets the next checkpoint delete the
// copies of its dead letters.
func (s *Set) Close() {
	for _, c := range s.chunks {
		if !c.Evicted() {
			s.pager.unlink(c)
		}
	}
	for kind, n := range s.counts {
		s.totals[kind] -= n
	}
	s.totals = new(Counts)
	for word, mask := range s.retained {
		s.group.Topic.RecheckCopies(word, mask)
	}
}

// Watch sets whether the Owner hears of changes.
func (s *Set) Watch(watched bool) { s.watched = watched }

// MarkClean resets Dirty.
func (s *Set) MarkClean() { s.dirty = false }

// Add makes room for message i of b, which the set must not have. The result is in the state life.None, and the caller
// must apply an event to it at once.
func (s *Set) Add(b *block.Block, i uint32, deleteBy int64) *life.Message {
	off, dep, id := b.Base+uint64(i), b.Dep(i), b.StreamOf(i)
	c := s.ChunkAt(off)
	if c == nil {
		c = &Chunk{contents: contents{slots: s.pager.spare.take()}}
		s.putChunk(off>>s.shift, c)
		s.lastChunk.Store(c)
	}
	c = c.open()
	position := uint16(off - c.base)
	c.extendIDBounds(id, c.live == 0)
	at, found := c.search(position)
	if at == len(c.slots) && at < cap(c.slots) { // the usual case
		c.slots = c.slots[:at+1]
	} else if !found {
		c.slots = slices.Insert(c.slots, at, life.Message{})
		s.pager.charge(c)
	}
	c.slots[at] = life.New(position, dep, id, b.Expiry(i), deleteBy)
	c.live++
	s.timers.expected++
	if !s.group.Cursors.Passed(off, dep) {
		s.ahead++
	}
	return &c.slots[at]
}

// Apply carries out the effects of an event on the message at off, except life.CountOutcome. If the event has removed
// the message, m is invalid afterwards.
func (s *Set) Apply(off uint64, m *life.Message, e life.Effects) {
	c := s.ChunkAt(off)
	s.count(e.From.Kind(), -1)
	s.count(e.To.Kind(), 1)
	if owner := m.Consumer(); owner != e.FormerConsumer {
		s.group.Consumers.Count(e.FormerConsumer, -1)
		s.group.Consumers.Count(owner, 1)
		c.noteConsumer(owner)
	}
	if e.Has(life.Save) {
		c.dirty, c.used, c.oldest, c.idleRankMin, s.dirty = true, true, 0, 0, true
	}
	if s.watched && e.Has(life.Save|life.Reindex) {
		s.group.Owner.Changed(off)
	}
	if e.Has(life.Retain | life.Unretain | life.AddNotice | life.RemoveNotice) {
		s.applyToDeadLetter(c, off, e)
	}
	if m.Redriven() != life.NotRedriven {
		s.mayHaveRedriven = true
	}
	if s.parkedBytes > 0 && (e.To == life.None || e.To == life.Finished) { // a redrive frees no space
		s.parkedBytes -= uint64(c.sizes[m.Position()])
		delete(c.sizes, m.Position())
	}
	if e.To == life.None {
		s.free(c, off, m)
		return
	}
	if e.Has(life.SetLeaseTimer) {
		s.schedule(&s.timers.leaseEnds, order.Timer{At: m.Deadline(), Off: off})
	}
	if e.Has(life.SetRetryTimer) {
		s.schedule(&s.timers.retries, order.Timer{At: m.Due(), Off: off})
	}
	if e.Has(life.SetExpiryTimer) {
		s.schedule(&s.timers.expiries, order.Timer{At: m.Expiry(), Off: off})
	}
	if e.Has(life.MakeReady) {
		s.pushReady(order.Timer{At: m.Due(), Off: off}, m.Dep())
	}
}

func (s *Set) count(kind life.Kind, n int) {
	if kind < life.KindNone {
		s.counts[kind] += n
		s.totals[kind] += n
	}
}

func (s *Set) applyToDeadLetter(c *Chunk, off uint64, e life.Effects) {
	if e.Has(life.Retain) {
		s.retain(off)
	}
	if e.Has(life.Unretain) {
		s.unretain(off, off+1)
	}
	if e.Has(life.AddNotice) {
		s.notices.add(c, 1)
	}
	if e.Has(life.RemoveNotice) {
		s.notices.add(c, -1)
	}
}

// free gives up the slot of a removed message.
func (s *Set) free(c *Chunk, off uint64, m *life.Message) {
	if !s.group.Cursors.Passed(off, m.Dep()) {
		s.ahead--
	}
	s.forgetErrors(c, m.Position())
	s.timers.expected--
	c.live--
	c.dirty, s.dirty = true, true
	if c.live == 0 {
		s.deleteChunk(c)
		s.pager.spare.put(c.slots)
	} else if len(c.slots) > 64 && c.live < len(c.slots)/4 {
		c.slots = slices.DeleteFunc(c.slots, func(m life.Message) bool { return !m.Exists() })
	}
}

// retain has checkpoints keep a copy of the message at off.
func (s *Set) retain(off uint64) {
	s.retained.Add(off>>topic.WordShift, topic.OffsetBit(off))
	s.group.Topic.RecheckCopies(off>>topic.WordShift, topic.OffsetBit(off))
}

// unretain lets the next checkpoint delete the copies of the messages with offsets in [from, to).
func (s *Set) unretain(from, to uint64) {
	for ; from < to && len(s.retained) > 0; from = (from>>topic.WordShift + 1) << topic.WordShift {
		word := from >> topic.WordShift
		mask := s.retained[word] &^ (topic.OffsetBit(from) - 1)
		if to>>topic.WordShift == word {
			mask &= topic.OffsetBit(to) - 1
		}
		if mask != 0 {
			s.retained.Remove(word, mask)
			s.group.Topic.RecheckCopies(word, mask)
		}
	}
}

// SetSize records the size of a message that has just been parked undelivered.
func (s *Set) SetSize(off, size uint64) {
	c := s.ChunkAt(off)
	c.setSize(uint16(off-c.base), uint32(size))
	s.parkedBytes += size
}

// SetLastError stores the error text with which a consumer has released the resident message at off. An empty text
// clears it. Text that would exceed the group's limit is dropped, the first before the last.
func (s *Set) SetLastError(off uint64, text []byte) {
	if s.errorBytes == 0 && len(text) == 0 {
		return
	}
	c := s.ChunkAt(off)
	position := uint16(off - c.base)
	first, last := cmp.Or(c.errors[firstError|position], c.errors[position]), string(text)
	s.forgetErrors(c, position)
	if !s.HasRoomForError(len(last)) {
		last = ""
	}
	c.setError(position, last)
	s.errorBytes += len(last)
	// Folding clears a text too, and must not depend on the room that this replica has at the time.
	if s.pager.store.Rules().KeepsFirstError && first != last && (last == "" || s.HasRoomForError(len(first))) {
		c.setError(firstError|position, first)
		s.errorBytes += len(first)
	}
}

func (s *Set) forgetErrors(c *Chunk, position uint16) {
	if s.errorBytes > 0 {
		s.errorBytes -= len(c.errors[position]) + len(c.errors[firstError|position])
		delete(c.errors, position)
		delete(c.errors, firstError|position)
	}
}

// Discard removes all messages of an evicted chunk without reading them, and counts them as lost for the reason that
// their kind gives. It does nothing and returns false if a cursor points into the chunk, or a message is cancelled.
func (s *Set) Discard(c *Chunk, lost func(life.Kind) proto.LossReason) bool {
	ahead, ok := c.Ahead()
	if !ok || c.summary.cancelled {
		return false
	}
	for _, k := range c.summary.Classes {
		if k.Kind != life.KindFinished {
			s.group.Owner.Lose(lost(k.Kind), uint64(k.N))
		}
		s.count(k.Kind, -int(k.N))
		s.group.Consumers.Count(k.Consumer, -int(k.N))
	}
	if s.watched && !c.only(life.KindFinished) {
		s.group.Owner.Removed(c.base, c.End())
	}
	s.ahead -= ahead
	s.timers.expected -= len(c.summary.Classes)
	s.errorBytes -= int(c.summary.errorBytes)
	s.parkedBytes -= c.summary.parkedBytes
	s.unretain(c.base, c.End())
	c.live, s.dirty = 0, true
	s.deleteChunk(c)
	return true
}

// PassGroup prepares for the move of the group's cursor to an offset.
func (s *Set) PassGroup(to uint64) {
	if s.ahead == 0 {
		return
	}
	from, deployments := s.group.Cursors.Next(), s.group.Cursors.Deployments()
	passes := func(dep, off uint64) bool { return deployments[dep] == nil || !deployments[dep].Keeps(off) }
	for c := range s.ChunksIn(from, to) {
		if !s.passUnread(c, from, to, passes) {
			s.pass(c, from, to, passes)
		}
	}
}

// PassDeployment prepares for the move of a deployment's cursor over the offsets [from, to).
func (s *Set) PassDeployment(dep, from, to uint64) {
	if s.ahead == 0 {
		return
	}
	passes := func(other, _ uint64) bool { return other == dep }
	for c := range s.ChunksIn(from, to) {
		if !s.passUnread(c, from, to, passes) && c.MayHave(func(k Class) bool { return k.Dep == dep }) {
			s.pass(c, from, to, passes)
		}
	}
}

// pass lets a cursor that moves over [from, to) pass the messages of a chunk. passes selects those of its deployments.
func (s *Set) pass(c *Chunk, from, to uint64, passes func(dep, off uint64) bool) {
	c.EachIn(from, to, func(off uint64, m *life.Message) {
		switch {
		case s.group.Cursors.Passed(off, m.Dep()) || !passes(m.Dep(), off):
		case m.State() == life.Finished:
			s.Apply(off, m, m.Remove())
		default:
			s.ahead--
			s.Apply(off, m, m.Pass())
		}
	})
}

// passUnread is pass for an evicted chunk of only dead letters, or only finished messages. It reports whether it could
// do without reading the chunk.
func (s *Set) passUnread(c *Chunk, from, to uint64, passes func(dep, off uint64) bool) bool {
	if !c.Evicted() || c.base < from || c.End() > to {
		return false
	}
	switch n, ok := c.aheadWhere(passes); {
	case c.only(life.KindDeadLetter):
		s.ahead -= n
		return ok
	case c.only(life.KindFinished) && n == c.live:
		return s.Discard(c, life.Kind.LossOnExpiry)
	}
	return false
}

// RecountAhead updates Ahead after a cursor was set directly. The set must be folded.
func (s *Set) RecountAhead() {
	s.ahead = 0
	for c := range s.Chunks() {
		if n, ok := c.Ahead(); ok {
			s.ahead += n
			continue
		}
		c.Each(func(off uint64, m *life.Message) {
			if !s.group.Cursors.Passed(off, m.Dep()) {
				s.ahead++
			}
		})
	}
}

// Refold follows a change of the group's settings. The resident chunks are folded under the new ones and saved, or a
// restart would read their old rows under the new settings. So are the evicted chunks with a lapsed message that has
// used a number of deliveries, unless that is 0.
func (s *Set) Refold(now int64, used uint32) {
	for c := range s.Chunks() {
		if !c.Evicted() {
			c.dirty = true
			s.foldChunk(c, now)
		} else if used > 0 && c.summary.UsedByLapsed >= used {
			s.foldEvicted(c, now)
		}
	}
}

// A Copy is a message for Fill.
type Copy struct {
	Off     uint64
	Message life.Message
	Extras  life.Extras
}

// Fill puts messages into an empty set.
func (s *Set) Fill(copies []Copy) error {
	slices.SortFunc(copies, func(a, b Copy) int { return cmp.Compare(a.Off, b.Off) })
	for len(copies) > 0 {
		key := copies[0].Off >> s.shift
		n := sort.Search(len(copies), func(i int) bool { return copies[i].Off>>s.shift > key })
		c := &Chunk{contents: contents{slots: make([]life.Message, 0, n)}, live: n, dirty: true}
		for i := range copies[:n] {
			c.slots = append(c.slots, copies[i].Message)
			c.setExtras(c.slots[i].Position(), &copies[i].Extras)
		}
		if err := s.addChunk(key, c); err != nil {
			return err
		}
		copies = copies[n:]
	}
	s.RebuildTimers()
	return nil
}

// Rechunk moves the messages into chunks of the size that the feature level has, and reports whether that is new.
func (s *Set) Rechunk() bool {
	shift := s.pager.chunkShift()
	if shift == s.shift {
		return false
	}
	old := slices.Collect(s.Chunks())
	for _, c := range old {
		s.deleteChunk(c.open())
	}
	s.shift, s.dirty = shift, true
	for _, from := range old {
		for _, m := range from.slots {
			if !m.Exists() {
				continue
			}
			off, text := from.offset(&m), from.errors[m.Position()]
			c := s.ChunkAt(off)
			if c == nil {
				c = &Chunk{dirty: true}
				s.putChunk(off>>shift, c)
			}
			m.SetPosition(uint16(off - c.base))
			c.extendIDBounds(m.StreamID(), c.live == 0)
			c.noteConsumer(m.Consumer())
			c.setError(m.Position(), text)
			c.slots = append(c.slots, m)
			c.live++
			s.pager.charge(c)
		}
		from.slots = nil
	}
	return true
}

// putChunk adds a chunk without counting its messages.
func (s *Set) putChunk(key uint64, c *Chunk) {
	if s.chunks == nil {
		s.chunks = make(map[uint64]*Chunk)
	}
	c.set, c.key, c.base, s.chunks[key] = s, key, key<<s.shift, c
	if n := len(s.keys); n == 0 || s.keys[n-1] < key {
		s.keys = append(s.keys, key)
	} else {
		i, _ := slices.BinarySearch(s.keys, key)
		s.keys = slices.Insert(s.keys, i, key)
	}
	s.pager.link(c)
}

// deleteChunk removes a chunk. The next checkpoint deletes its row.
func (s *Set) deleteChunk(c *Chunk) {
	if c.stored {
		s.gone = append(s.gone, c.key)
	}
	if !c.Evicted() {
		s.pager.unlink(c)
	}
	s.notices.add(c, -c.unannounced)
	delete(s.chunks, c.key)
	s.lastChunk.Store(nil)
	if i, _ := slices.BinarySearch(s.keys, c.key); i == 0 && len(s.keys) > 64 {
		s.keys = s.keys[1:] // avoids copying: a large set usually shrinks from the front
	} else {
		s.keys = slices.Delete(s.keys, i, i+1)
	}
}
