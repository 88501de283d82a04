package group

import (
	"math"

	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Stream is the part of a group that applies Valkey's commands. Their pending list is the unacknowledged set, in which
// the leases of the queue protocol belong to consumer 0.
type Stream struct {
	g           *Group
	entriesRead int64
	// valkey is set for a group that XGROUP CREATE has created, which may have more leases.
	valkey bool
}

func newStream(g *Group) Stream { return Stream{g: g, entriesRead: -1} }

// EntriesRead returns the counter of XINFO GROUPS, or -1 if it is unknown.
func (s *Stream) EntriesRead() int64 { return s.entriesRead }

// loseCount makes EntriesRead unknown, so that XINFO estimates it.
func (s *Stream) loseCount() { s.entriesRead = -1 }

// Lag returns the number of entries that the group has yet to deliver, or -1 if that is unknown.
func (s *Stream) Lag(shape topic.StreamShape) int64 {
	t, lastID := s.g.Topic, s.g.Cursors.LastID()
	switch {
	case t.Added() == 0 || shape.Length == 0:
		return 0
	case proto.Less(lastID, shape.First) && proto.Less(t.MaxDeleted(), shape.First):
		return int64(shape.Length)
	case s.entriesRead >= 0 && !t.HasDeletedAfter(shape.First, lastID, shape.Length):
		return int64(t.Added()) - s.entriesRead
	}
	if n := t.EntriesAddedUpTo(lastID, shape.First, shape.Length); n >= 0 {
		return int64(t.Added()) - n
	}
	return -1
}

// SetID moves the group to the position of XGROUP CREATE or SETID.
func (s *Stream) SetID(c *proto.StreamGroup) error {
	g, id := s.g, c.ID
	if c.Last {
		id = g.Topic.LastID()
	}
	s.entriesRead = max(c.EntriesRead, -1)
	g.set.Topics.MarkMetadataChanged(g.Topic)
	g.Polls.RecheckIfAny()
	g.set.Topics.ScheduleDrop(g.Topic)
	return g.SetPosition(id, c.Op == proto.GroupCreate)
}

// PassUnread moves the cursor past the first n messages of b, which XREADGROUP skips.
func (s *Stream) PassUnread(b *block.Block, n uint32) {
	s.g.PassMessages(b, n)
	s.loseCount()
}

// PassRead moves the cursor past message i of b, and counts it as read. first is the stream's first ID.
func (s *Stream) PassRead(b *block.Block, i uint32, first proto.StreamID) error {
	if err := s.countRead(b.StreamOf(i), first); err != nil {
		return err
	}
	s.g.PassMessages(b, i+1)
	return nil
}

// countRead computes the stream's length only if id is its first entry, because that takes a full scan if entries
// expire out of order.
func (s *Stream) countRead(id, first proto.StreamID) (err error) {
	t, lastID, length := s.g.Topic, s.g.Cursors.LastID(), uint64(1)
	switch {
	case s.entriesRead >= 0 && !proto.Less(lastID, first) && !t.HasDeletedAfter(first, lastID, length):
		s.entriesRead++
		return nil
	case t.Added() == 0:
		return nil
	case !proto.Less(first, id):
		if length, err = s.g.set.Topics.Length(t, s.g.now()); err != nil {
			return err
		}
	}
	s.entriesRead = t.EntriesAddedUpTo(id, first, length)
	return nil
}

// SeeConsumer returns a consumer, creating it if need be, and records that it was seen. MakeRoom must allow that.
func (s *Stream) SeeConsumer(name string) *consumer.Consumer {
	k, isNew := s.g.Consumers.See(name, s.g.set.Store.Stamp.Wall)
	if isNew {
		s.g.grow(len(name) + 64)
	}
	return k
}

// EnsureConsumer is SeeConsumer for a read or a claim. It returns the error that prevents a new one.
func (s *Stream) EnsureConsumer(name string) (*consumer.Consumer, errs.Code) {
	switch {
	case name == proto.HTTPConsumer:
		return nil, errs.ReservedConsumer
	case len(name) > limits.KeyBytesMax:
		return nil, errs.InvalidName
	case !s.MakeRoom(name):
		return nil, errs.TooManyConsumers
	}
	return s.SeeConsumer(name), errs.OK
}

// MakeRoom reports whether a consumer exists or can be created. A full group first deletes those that own no message,
// because some applications use a new name for each request. The next read of a deleted consumer creates it again.
func (s *Stream) MakeRoom(name string) bool {
	g := s.g
	if g.Consumers.Named(name) != nil || g.Consumers.Len() < g.set.ConsumersMax {
		return true
	}
	g.Fold()
	g.Consumers.DeleteIdle()
	return g.Consumers.Len() < g.set.ConsumersMax
}

// DeleteConsumer deletes a consumer, counts its pending messages as lost, and returns their number. With oneStep it may
// stop early, and the consumer then keeps the rest.
func (s *Stream) DeleteConsumer(k *consumer.Consumer, oneStep bool) (n int) {
	g := s.g
	g.Cleanup.Finish()
	g.Fold()
	owned := func(kind life.Kind, number uint32) bool { return kind.Pending() && number == k.Number() }
	r := removal{to: order.Endless, owner: k.Number(), wanted: owned, lost: proto.LostSkipped}
	if oneStep {
		n, _ = r.step(g)
	} else {
		n = r.run(g)
	}
	if !oneStep || k.Pending() == 0 {
		g.Consumers.Delete(k)
	}
	g.set.Topics.ScheduleDrop(g.Topic)
	g.grow(24 * n)
	g.Polls.RecheckIfAny()
	return n
}

// ReadNew delivers message i of b, which a cursor has just passed, to a consumer. m is nil unless it is pending
// already. With noAck it does not become pending.
func (s *Stream) ReadNew(k *consumer.Consumer, b *block.Block, i uint32, m *life.Message, noAck bool) {
	s.g.assertClean()
	if m == nil {
		s.g.Losses.received(b.Base + uint64(i))
	}
	if noAck {
		return
	}
	if m == nil {
		m = s.track(b, i)
	}
	s.deliver(k, b, i, m, 1)
}

// ReadRetry delivers a due retry, message i of b, to a consumer. With noAck it leaves the pending list.
func (s *Stream) ReadRetry(k *consumer.Consumer, b *block.Block, i uint32, m *life.Message, noAck bool) {
	switch g, off := s.g, b.Base+uint64(i); {
	case !noAck:
		s.deliver(k, b, i, m, m.NextCount())
		g.Leases.redelivered++
	case g.Rules().RemembersEarlyDelivery:
		s.end(off, m, proto.NotLost)
	default:
		g.Leases.Remove(off, m, proto.NotLost)
	}
}

func (s *Stream) deliver(k *consumer.Consumer, b *block.Block, i uint32, m *life.Message, count uint32) {
	g, st := s.g, s.g.set.Store
	s.Claim(k, b.Base+uint64(i), m, st.CommandTime().Cluster, count)
	g.Leases.Ages.note(st.Stamp.Cluster, st.Stamp.Wall-b.PublishedWall(i))
	g.Leases.delivered++
}

// ReadAgain renews the lease of a pending message that its owner reads from its history.
func (s *Stream) ReadAgain(k *consumer.Consumer, off uint64, m *life.Message) {
	s.lease(off, m, k.Number(), s.g.set.Store.CommandTime().Cluster, s.deadline(), m.NextCount())
	s.g.grow(48)
}

// Claimable reports whether XCLAIM or XAUTOCLAIM may take a pending message. A released one has no owner, and always
// counts as idle long enough.
func (s *Stream) Claimable(m *life.Message, minIdle, now int64) bool {
	return s.g.Rules().ReleasedHaveNoOwner && m.Released() && m.Deadline() <= now ||
		!m.HeldByHTTP(now) && m.IdleAt(now) >= minIdle
}

// Claim leases a pending message to a consumer, with the given delivery time and count.
func (s *Stream) Claim(k *consumer.Consumer, off uint64, m *life.Message, deliveredAt int64, count uint32) {
	g := s.g
	g.assertClean()
	s.lease(off, m, k.Number(), deliveredAt, s.deadline(), count)
	g.Consumers.MarkActive(k, g.set.Store.Stamp.Wall)
	g.grow(48)
}

// ForcePending adds message i of b to the pending list, without a deadline. It belongs to the consumer with that number.
func (s *Stream) ForcePending(number uint32, b *block.Block, i, count uint32) *life.Message {
	s.g.assertClean()
	m := s.track(b, i)
	s.lease(b.Base+uint64(i), m, number, s.g.set.Store.CommandTime().Cluster, order.Never, count)
	return m
}

func (s *Stream) track(b *block.Block, i uint32) *life.Message {
	// Only FORCE gets here with a message ahead of the cursors. XREADGROUP records its own deliveries.
	if off := b.Base + uint64(i); !s.g.Cursors.Passed(off, b.Dep(i)) {
		s.g.Losses.received(off)
	}
	return s.g.Leases.track(b, i)
}

// deadline returns when a message that is delivered now is due again: never, unless the group has a visibility timeout.
func (s *Stream) deadline() int64 {
	if v := s.g.Settings.Visibility.Milliseconds(); v > 0 {
		return s.g.set.Store.CommandTime().Cluster + v
	}
	return order.Never
}

func (s *Stream) lease(off uint64, m *life.Message, number uint32, start, deadline int64, count uint32) {
	g := s.g
	early := g.Rules().RemembersEarlyDelivery && number != 0 && s.deliveredEarly(off, m)
	lease := life.Lease{Epoch: g.Leases.nextEpoch(), Start: start, Deadline: deadline}
	g.Unacked.Apply(off, m, m.Claim(lease, number, count, early))
}

// deliveredEarly reports whether a message ahead of the cursor has had its delivery. One that a Valkey command has left
// there (XCLAIM FORCE, a backward XGROUP SETID) has not: ">" delivers it, as on Valkey.
func (s *Stream) deliveredEarly(off uint64, m *life.Message) bool {
	return m.Exists() && (m.Consumer() == 0 || m.Early()) && !s.g.Cursors.Passed(off, m.Dep())
}

// end takes a message out of the pending list, and reports whether that decides its outcome. One that was delivered
// ahead of the cursor, or that a seek has yet to replay, stays as finished.
func (s *Stream) end(off uint64, m *life.Message, why proto.LossReason) bool {
	g := s.g
	stays := s.deliveredEarly(off, m) || g.Cleanup.awaitsSeek(off) && !g.Cursors.Passed(off, m.Dep())
	return g.Leases.leave(off, m, m.Deadline(), why, stays)
}

// Acknowledge ends a message as XACK does.
func (s *Stream) Acknowledge(off uint64, m *life.Message) {
	if s.end(off, m, proto.NotLost) {
		s.g.Leases.acked++
	}
	s.g.set.Drops.note(s.g, off)
}

// DropRemoved ends a pending message as lost, after it was removed from the topic.
func (s *Stream) DropRemoved(off uint64, m *life.Message) { s.end(off, m, proto.LostRemoved) }

// Nack releases a pending message with a new delivery count: it loses its owner and is due at once. If the count leaves
// it no delivery, the group gives up for the reason why.
//
// The maximum count marks a poison message, which is never delivered again by itself. It can be claimed at once, because
// its delivery time is set to the Unix epoch, as on Valkey.
func (s *Stream) Nack(off uint64, m *life.Message, count uint32, why proto.ParkReason) {
	g := s.g
	g.assertClean()
	m.Recount(count)
	if g.DeadLetters.Exhausted(m) {
		g.DeadLetters.GiveUp(off, m, why)
		if kept := g.Unacked.Find(off); kept != nil && kept.Reason() == proto.ParkRejected {
			g.Unacked.SetLastError(off, nil) // XNACK has no text, so this one is from an earlier delivery
		}
		return
	}
	at := g.set.Store.CommandTime()
	lease := life.Lease{Epoch: g.Leases.nextEpoch(), Start: m.DeliveredAt(), Deadline: at.Cluster}
	if count == math.MaxUint32 && g.Rules().FatalNackEndsRetries {
		lease.Start, lease.Deadline = at.Cluster-at.Wall, order.Never
	}
	g.Unacked.Apply(off, m, m.Nack(lease))
}

// UsedByValkey reports whether Valkey's commands have created one of the groups, or a consumer in one.
func (s *List) UsedByValkey() bool {
	for _, g := range s.ByInc {
		if g.Stream.valkey || g.Consumers.Len() > 0 {
			return true
		}
	}
	return false
}
