package gateway

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/compat/gateway/internal/tuple"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// Contact implements contact.Store, the storage behind the contact-form example's HTTP routes, on a Valkey stream. It writes plain
// entries and reads them with one consumer group; a pending entry that times out can be claimed by another consumer.
type Contact struct {
	g *Gateway
	o contact.Options
}

// Contact returns the store for the contact-form template's routes, backed by this gateway's upstream.
func (g *Gateway) Contact(o contact.Options) *Contact {
	o.SetDefaults()
	return &Contact{g: g, o: o}
}

// Topic implements contact.Store.
func (c *Contact) Topic() string { return c.o.Stream }

// Fields implements contact.Store.
func (c *Contact) Fields() []string { return c.o.Fields }

// Produce implements contact.Store.
func (c *Contact) Produce(ctx context.Context, m contact.Message) (id string, stored raft.Reply, err error) {
	job := &publishJob{topic: c.o.Stream, durability: c.g.o.Durability, add: append([]string{"MAXLEN", "~", strconv.FormatUint(c.o.Keep, 10), "*"}, m...)}
	if stored, err = c.g.store(ctx, job, false); err != nil {
		return "", stored, err
	}
	return entryID(job.ids[0]), stored, nil
}

// Consume implements contact.Store.
func (c *Contact) Consume(ctx context.Context, consumer string) (d *contact.Delivery, err error) {
	err = c.g.up.call(ctx, false, func(v valkey.Client) error {
		d, err = c.consume(ctx, v, consumer)
		if err != nil && strings.HasPrefix(err.Error(), "NOGROUP") {
			err = v.Do(ctx, v.B().XgroupCreate().Key(c.o.Stream).Group(c.o.Group).Id("0").Mkstream().Build()).Error()
			if err == nil || strings.HasPrefix(err.Error(), "BUSYGROUP") {
				d, err = c.consume(ctx, v, consumer)
			}
		}
		return err
	})
	return d, err
}

// consume returns one of the consumer's own pending entries, or else one that has timed out, or else a new one.
func (c *Contact) consume(ctx context.Context, v valkey.Client, consumer string) (*contact.Delivery, error) {
	// Use XPENDING: XREADGROUP would count another delivery and reset the idle time on every call.
	for {
		rows, err := v.Do(ctx, v.B().Xpending().Key(c.o.Stream).Group(c.o.Group).Start("-").End("+").Count(1).Consumer(consumer).Build()).ToArray()
		if err != nil {
			return nil, err
		}
		if len(rows) == 0 {
			break
		}
		own, err := pendingOf(rows[0])
		if err != nil {
			return nil, err
		}
		if time.Duration(own.idleMs)*time.Millisecond >= c.o.Timeout {
			break // the consumer's pending entry has timed out, so leave it to XAUTOCLAIM
		}
		entries, err := v.Do(ctx, v.B().Xrange().Key(c.o.Stream).Start(own.id).End(own.id).Build()).AsXRange()
		if err != nil {
			return nil, err
		}
		if len(entries) > 0 {
			return c.delivery(entries[0], own.count), nil
		}
		// The entry was trimmed or deleted, so drop it from the pending list.
		if err := v.Do(ctx, v.B().Xack().Key(c.o.Stream).Group(c.o.Group).Id(own.id).Build()).Error(); err != nil {
			return nil, err
		}
	}
	for cursor := "0-0"; ; {
		// Each XAUTOCLAIM scans ten pending entries and returns a cursor.
		claimed, err := v.Do(ctx, v.B().Xautoclaim().Key(c.o.Stream).Group(c.o.Group).Consumer(consumer).
			MinIdleTime(strconv.FormatInt(c.o.Timeout.Milliseconds(), 10)).Start(cursor).Count(1).Build()).ToArray()
		if err != nil {
			return nil, err
		}
		if len(claimed) < 2 {
			return nil, errs.New(errs.Internal, "malformed upstream response to XAUTOCLAIM: %d elements", len(claimed))
		}
		entries, err := claimed[1].AsXRange()
		if err != nil {
			return nil, err
		}
		if len(entries) > 0 && len(entries[0].FieldValues) > 0 {
			id := entries[0].ID
			rows, err := v.Do(ctx, v.B().Xpending().Key(c.o.Stream).Group(c.o.Group).Start(id).End(id).Count(1).Build()).ToArray()
			if err != nil {
				return nil, err
			}
			own := pendingEntry{count: 1}
			if len(rows) > 0 {
				if own, err = pendingOf(rows[0]); err != nil {
					return nil, err
				}
			}
			return c.delivery(entries[0], own.count), nil
		}
		if cursor, err = claimed[0].ToString(); err != nil {
			return nil, err
		}
		if cursor == "0-0" {
			break
		}
	}
	fresh, err := v.Do(ctx, v.B().Xreadgroup().Group(c.o.Group, consumer).Count(1).Streams().Key(c.o.Stream).Id(">").Build()).AsXRead()
	switch {
	case valkey.IsValkeyNil(err):
		return nil, nil
	case err != nil:
		return nil, err
	case len(fresh[c.o.Stream]) == 0:
		return nil, nil
	}
	return c.delivery(fresh[c.o.Stream][0], 1), nil
}

// pendingEntry is a row of the extended form of XPENDING.
type pendingEntry struct {
	id     string
	idleMs int64
	count  int64
}

func pendingOf(row valkey.ValkeyMessage) (p pendingEntry, err error) {
	err = tuple.Of(row.ToArray()).Scan("XPENDING", &p.id, nil, &p.idleMs, &p.count)
	return p, err
}

func (c *Contact) delivery(e valkey.XRangeEntry, count int64) *contact.Delivery {
	return contact.NewDelivery(e.ID, c.o.Fields, func(name string) string { return e.FieldValues[name] }, count)
}

// Acknowledge implements contact.Store.
func (c *Contact) Acknowledge(ctx context.Context, id string) (int, error) {
	if _, ok := parseID(id); !ok {
		return 0, nil // not a valid ID, so no such message
	}
	var n int64
	err := c.g.up.call(ctx, true, func(v valkey.Client) error {
		var err error
		n, err = v.Do(ctx, v.B().Xack().Key(c.o.Stream).Group(c.o.Group).Id(id).Build()).AsInt64()
		return err
	})
	if e, ok := errors.AsType[*errs.Error](err); ok && strings.Contains(e.Error(), "NOGROUP") {
		return 0, nil
	}
	return int(n), err
}
