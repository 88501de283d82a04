package server

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// NodeContact is a contact.Store on a stream of the cluster. It does what the template would do through the Valkey port: it uses one
// consumer group, and claims messages that another consumer has held past the timeout.
type NodeContact struct {
	backend Backend
	o       contact.Options
}

// NewNodeContact returns a NodeContact that uses backend.
func NewNodeContact(backend Backend, o contact.Options) *NodeContact {
	o.SetDefaults()
	return &NodeContact{backend: backend, o: o}
}

// Topic implements contact.Store.
func (c *NodeContact) Topic() string { return c.o.Stream }

// Fields implements contact.Store.
func (c *NodeContact) Fields() []string { return c.o.Fields }

// do applies a stream command and returns the engine's rejection as an error.
func (c *NodeContact) do(ctx context.Context, command proto.Command) (raft.Reply, error) {
	reply, err := c.backend.Propose(ctx, raft.Proposal{Command: command.AppendTo(nil)})
	if err == nil && reply.Code != errs.OK {
		err = errs.Of(reply.Code)
	}
	return reply, err
}

// Produce implements contact.Store.
func (c *NodeContact) Produce(ctx context.Context, m contact.Message) (string, raft.Reply, error) {
	add := proto.StreamAdd{Key: c.o.Stream, Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: c.o.Keep, Approx: true}}
	for _, s := range m {
		add.Fields = append(add.Fields, []byte(s))
	}
	reply, err := c.do(ctx, &add)
	if err != nil {
		return "", reply, err
	}
	return streamIDText(reply.Published.Stream), reply, nil
}

// Consume implements contact.Store.
func (c *NodeContact) Consume(ctx context.Context, consumer string) (*contact.Delivery, error) {
	d, err := c.consume(ctx, consumer)
	if code := errs.CodeOf(err); code == errs.GroupNotFound || code == errs.TopicNotFound {
		create := proto.StreamGroup{Op: proto.GroupCreate, Key: c.o.Stream, Group: c.o.Group, Create: true, EntriesRead: -1}
		if _, err := c.do(ctx, &create); err != nil && errs.From(err).Code != errs.GroupExists {
			return nil, err
		}
		return c.consume(ctx, consumer)
	}
	return d, err
}

// consume tries the consumer's own pending entries, then entries that any consumer has held past the timeout, then new entries. It reads
// the consumer's own entries with a query, because XREADGROUP would reset their idle time and they would never time out.
func (c *NodeContact) consume(ctx context.Context, consumer string) (*contact.Delivery, error) {
	for {
		held, err := c.pending(ctx, query.PendingRange{End: proto.StreamIDMax, Count: 1, Consumer: consumer})
		if err != nil {
			return nil, err
		}
		if len(held) == 0 {
			break
		}
		own := held[0]
		if own.Idle >= c.o.Timeout.Milliseconds() {
			break // the pending entry has timed out, so XAUTOCLAIM takes it like any other consumer's
		}
		read, err := query.Read(ctx, c.backend, query.StreamRange{Key: c.o.Stream, Start: own.ID, End: own.ID, Count: 1})
		if err != nil {
			return nil, err
		}
		if len(read.Entries) > 0 {
			return c.deliveryOf(&read.Entries[0], own.Count), nil
		}
		// The entry was trimmed or deleted, so remove it from the pending list.
		if _, err := c.do(ctx, &proto.StreamAck{Key: c.o.Stream, Group: c.o.Group, IDs: []proto.StreamID{own.ID}}); err != nil {
			return nil, err
		}
	}
	for from := (proto.StreamID{}); ; {
		// Each XAUTOCLAIM scans ten pending entries and returns a cursor for the next.
		claimed, err := c.do(ctx, &proto.StreamAutoClaim{Key: c.o.Stream, Group: c.o.Group, Consumer: consumer,
			MinIdle: c.o.Timeout.Milliseconds(), Start: from, Count: 1})
		if err != nil {
			return nil, err
		}
		if claimed.Stream == nil {
			break
		}
		for i := range claimed.Stream.Entries {
			e := &claimed.Stream.Entries[i]
			if e.Deleted {
				continue
			}
			own, err := c.pending(ctx, query.PendingRange{Start: e.ID, End: e.ID, Count: 1})
			if err != nil {
				return nil, err
			}
			if len(own) == 0 {
				return c.deliveryOf(e, 1), nil
			}
			return c.deliveryOf(e, own[0].Count), nil
		}
		from = claimed.Stream.Next
		if from == (proto.StreamID{}) {
			break
		}
	}
	read, err := c.do(ctx, &proto.StreamReadGroup{Group: c.o.Group, Consumer: consumer, Count: 1,
		Streams: []proto.StreamPosition{{Key: c.o.Stream, New: true}}})
	if err != nil || read.Stream == nil {
		return nil, err
	}
	for i := range read.Stream.Reads {
		for k := range read.Stream.Reads[i].Entries {
			return c.deliveryOf(&read.Stream.Reads[i].Entries[k], 1), nil
		}
	}
	return nil, nil
}

func (c *NodeContact) pending(ctx context.Context, q query.PendingRange) ([]proto.PendingEntry, error) {
	q.Key, q.Group = c.o.Stream, c.o.Group
	return query.Read(ctx, c.backend, q)
}

func (c *NodeContact) deliveryOf(e *proto.StreamEntry, count uint64) *contact.Delivery {
	return contact.NewDelivery(streamIDText(e.ID), c.o.Fields, func(name string) string {
		for i := 0; i+1 < len(e.Fields); i += 2 {
			if string(e.Fields[i]) == name {
				return string(e.Fields[i+1])
			}
		}
		return ""
	}, int64(max(count, 1)))
}

// Acknowledge implements contact.Store.
func (c *NodeContact) Acknowledge(ctx context.Context, id string) (int, error) {
	ms, seq, ok := strings.Cut(id, "-")
	a, err := strconv.ParseUint(ms, 10, 64)
	b, err2 := strconv.ParseUint(seq, 10, 64)
	if !ok || err != nil || err2 != nil {
		return 0, nil // not a stream ID, so no message has it
	}
	reply, err := c.do(ctx, &proto.StreamAck{Key: c.o.Stream, Group: c.o.Group, IDs: []proto.StreamID{{Ms: a, Seq: b}}})
	if err != nil {
		return 0, err
	}
	return int(reply.Count), nil
}

func streamIDText(id proto.StreamID) string { return fmt.Sprintf("%d-%d", id.Ms, id.Seq) }
