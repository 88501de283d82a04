package gateway

import (
	"context"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway/internal/tuple"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// foreverMs (9999-12-31) is the expiry reported for an entry that no gateway wrote.
const foreverMs = 253402300799999

// countBits is the width of the delivery count in a receipt's epoch. The other bits are the delivery time in milliseconds. The count alone
// is not unique: a failover can roll it back, and an old receipt must not match a new lease.
const countBits = 24

// leaseEpoch returns the receipt epoch for a lease. It is never 0.
func leaseEpoch(count uint64, granted int64) uint64 {
	return uint64(granted)<<countBits | count&(1<<countBits-1)
}

// delivery parses one message that a Lua script returned as {id, delivery count, delivery time, lease deadline, fields}.
func (g *Gateway) delivery(topic, group string, row tuple.Tuple, leased bool) (proto.Delivery, error) {
	var d proto.Delivery
	var text string
	var count uint64
	var granted int64
	var pairs []string
	if err := row.Scan("a script that returns messages", &text, &count, &granted, &d.LeaseUntil, &pairs); err != nil {
		return d, err
	}
	id, ok := parseID(text)
	if !ok || id.seq > math.MaxUint32 || count > math.MaxUint32 {
		return d, errs.New(errs.Internal, "malformed message from upstream: ID %q, delivery count %d", text, count)
	}
	d.ID, d.Stream, d.Count = id.message(), proto.StreamID{Ms: id.ms, Seq: id.seq}, uint32(count)
	d.PublishedAt, d.ExpiresAt = int64(min(id.ms, foreverMs)), foreverMs
	d.Receipt = proto.Receipt{Topic: groupHash(topic, group), Group: id.seq, Offset: id.ms}
	if leased {
		d.Receipt.Epoch = leaseEpoch(count, granted)
	}
	fill(&d, pairs)
	return d, nil
}

func (g *Gateway) appendDeliveries(list []proto.Delivery, topic, group string, rows []valkey.ValkeyMessage, leased bool) ([]proto.Delivery, error) {
	for _, row := range rows {
		d, err := g.delivery(topic, group, tuple.Of(row.ToArray()), leased)
		if err != nil {
			return nil, err
		}
		list = append(list, d)
	}
	return list, nil
}

// fill sets a delivery's body, headers and metadata from an entry's fields.
func fill(d *proto.Delivery, pairs []string) {
	if len(pairs) < 4 || pairs[0] != fieldBody || pairs[2] != fieldType {
		d.ContentType, d.Body = bodyOf(pairs)
		return
	}
	d.Body, d.ContentType = []byte(pairs[1]), pairs[3]
	for i := 4; i+1 < len(pairs); i += 2 {
		name, value := pairs[i], pairs[i+1]
		if !strings.HasPrefix(name, fieldReserved) {
			d.Headers = append(d.Headers, proto.Header{Name: name, Value: value})
			continue
		}
		n, err := strconv.ParseInt(value, 10, 64)
		switch {
		case name == fieldDeployment:
			d.Deployment = value
		case err != nil:
		case name == fieldExpires:
			d.ExpiresAt = n
		case name == fieldPublished:
			d.PublishedAt = n
		case name == fieldID:
			d.ID = proto.MessageID{Index: uint64(n), Kind: proto.KindDelayed}
		}
	}
}

// receive leases messages. If there are none, it long-polls for up to wait, or until stop is closed.
func (g *Gateway) receive(ctx context.Context, c *proto.Receive, wait time.Duration, stop <-chan struct{}) (raft.Reply, error) {
	for due := time.Duration(0); due == 0; {
		// An attempt that returns no messages and a zero wait (due) stopped at the Lua script's scan limit, so repeat it at once.
		var reply raft.Reply
		var err error
		if reply, due, err = g.tryReceive(ctx, c); err != nil || len(reply.Deliveries) > 0 || ctx.Err() != nil || due != 0 && wait <= 0 {
			return reply, err
		}
	}
	limited, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	w := g.waits.join(c.Topic)
	defer w.leave()
	// Wait until the goroutine that watches the topic has read the stream's last ID. It wakes this receive for every later message, and the
	// next attempt finds the earlier ones, so none is missed.
	w.awaitWatcher(limited)
	for {
		// Pass the request's context, not the one that ends with the long poll: an attempt that is interrupted could lease messages that no
		// consumer receives.
		reply, due, err := g.tryReceive(ctx, c)
		if errs.CodeOf(err) == errs.OutcomeUnknown && w.wait(limited, stop, redialEvery) {
			continue // retry after an unknown outcome: any messages that the attempt leased are redelivered when their leases end
		}
		if err != nil || len(reply.Deliveries) > 0 {
			return reply, err
		}
		w.full.Store(reply.Code == errs.ConcurrencyLimit)
		if !w.wait(limited, stop, due) {
			return reply, nil
		}
	}
}

// tryReceive makes one attempt to lease messages. If there are none, it also returns the time until one may become due, or -1.
func (g *Gateway) tryReceive(ctx context.Context, c *proto.Receive) (raft.Reply, time.Duration, error) {
	start := "0"
	if c.Latest {
		start = "$"
	}
	args := []string{
		g.o.Consumer, strconv.Itoa(min(c.Max, limits.ReceiveBatchMax)), itoa(c.Visibility.Milliseconds()), strconv.Itoa(c.MaxConcurrency),
		start, c.Deployment,
	}
	var reply raft.Reply
	due := time.Duration(-1)
	err := g.up.call(ctx, false, func(client valkey.Client) error {
		// Ignore cancellation: if the reply were discarded, the script's messages would stay leased without any consumer receiving them.
		result := g.evalGroup(context.WithoutCancel(ctx), client, scriptReceive, c.Topic, c.Group, args)
		var rows []valkey.ValkeyMessage
		var left, busy, limited int64
		err := tuple.Of(result.ToArray()).Scan("the receive script", &rows, &left, &busy, &limited)
		if err != nil {
			return err
		}
		if left >= 0 {
			due = time.Duration(left) * time.Millisecond
		}
		if limited == 1 {
			reply.Code, reply.Inflight, reply.Count = errs.ConcurrencyLimit, int(busy), int64(c.MaxConcurrency)
			reply.RetryAfter = max(due, 0)
		}
		reply.Deliveries, err = g.appendDeliveries(nil, c.Topic, c.Group, rows, true)
		return err
	})
	if err == nil {
		reply, err = g.releaseIfCanceled(ctx, c.Topic, c.Group, reply)
	}
	return reply, due, err
}

// releaseIfCanceled returns reply, unless the request was cancelled meanwhile. Then it undoes the deliveries and returns an error.
func (g *Gateway) releaseIfCanceled(ctx context.Context, topic, group string, reply raft.Reply) (raft.Reply, error) {
	if len(reply.Deliveries) == 0 || ctx.Err() == nil {
		return reply, nil
	}
	back := &proto.Settle{Topic: topic, Group: group, Op: proto.TakeBack}
	for i := range reply.Deliveries {
		back.Receipts = append(back.Receipts, reply.Deliveries[i].Receipt)
	}
	limited, cancel := context.WithTimeout(g.ctx, 2*responseTimeout)
	defer cancel()
	if _, err := g.settle(limited, back); err != nil {
		g.log.Warn("messages of an abandoned receive stay leased until the lease expires", "topic", topic, "group", group, "error", err)
	}
	return raft.Reply{}, errs.New(errs.NoLeader, "the upstream did not respond in time: %v", ctx.Err())
}

func (g *Gateway) receiveID(ctx context.Context, c *proto.ReceiveID) (raft.Reply, error) {
	reply, err := g.byID(ctx, c, false, false)
	if err != nil {
		return reply, err
	}
	return g.releaseIfCanceled(ctx, c.Topic, c.Group, reply)
}

// byID leases a message by ID, or with peek only reads it. stale lets a peek try a replica first. The replica's result is used only if it
// finds the message.
func (g *Gateway) byID(ctx context.Context, c *proto.ReceiveID, peek, stale bool) (raft.Reply, error) {
	var reply raft.Reply
	id := c.ID
	if id.Kind == proto.KindDuplicate {
		// A duplicate's ID is valid as long as the original message exists.
		original := id.Original()
		look := *c
		look.ID, look.Deployment = original, ""
		found, err := g.byID(ctx, &look, true, false)
		if err != nil {
			return reply, err
		}
		reply.Code = errs.Duplicate
		if found.Code == errs.MessageNotFound {
			reply.Code = errs.MessageNotFound
		}
		reply.Original = original
		return reply, nil
	}
	kind, text := "p", entryID(id)
	if id.Kind == proto.KindDelayed {
		kind, text = "d", strconv.FormatUint(id.Index, 10)
	}
	args := []string{g.o.Consumer, kind, text, itoa(c.Visibility.Milliseconds()), strconv.Itoa(c.MaxConcurrency), c.Deployment, "0"}
	asking := context.WithoutCancel(ctx) // if cancelled, the script could lease a message that no consumer receives
	if peek {
		asking = ctx
		args[6] = "1"
	}
	script := scriptReceiveID
	run := func(client valkey.Client) error {
		reply = raft.Reply{}
		result, err := g.evalGroup(asking, client, script, c.Topic, c.Group, args).ToArray()
		if err != nil {
			return err
		}
		if len(result) == 0 {
			return errs.New(errs.Internal, "empty upstream response to a receive by ID")
		}
		status, err := result[0].ToString()
		if err != nil {
			return err
		}
		var n int64
		if len(result) == 2 && status != "ok" {
			if n, err = result[1].AsInt64(); err != nil {
				return err
			}
		}
		switch status {
		case "ok":
			reply.Deliveries, err = g.appendDeliveries(nil, c.Topic, c.Group, result[1:], !peek)
			return err
		case "gone":
			reply.Code = errs.MessageNotFound
		case "acknowledged":
			reply.Code = errs.AlreadyAcknowledged
		case "parked":
			reply.Code = errs.Parked
		case "leased":
			reply.Code, reply.RetryAfter = errs.LeasedElsewhere, time.Duration(n)*time.Millisecond
		case "delayed":
			reply.Code, reply.RetryAfter = errs.NotYetVisible, time.Duration(n)*time.Millisecond
		case "limited":
			reply.Code, reply.Inflight, reply.Count = errs.ConcurrencyLimit, int(n), int64(c.MaxConcurrency)
		default:
			return errs.New(errs.Internal, "malformed upstream response to a receive by ID: %q", status)
		}
		return nil
	}
	if peek {
		script = scriptPeekID
		if stale && g.reader.use(ctx, run) && reply.Code == errs.OK {
			return reply, nil
		}
	}
	err := g.up.call(ctx, peek, run)
	return reply, err
}

// settle acknowledges, releases or extends the leases named by c's receipts.
func (g *Gateway) settle(ctx context.Context, c *proto.Settle) (raft.Reply, error) {
	var reply raft.Reply
	reply.Codes = make([]errs.Code, len(c.Receipts))
	hash := groupHash(c.Topic, c.Group)
	operation := "extend"
	switch {
	case c.Op == proto.Acknowledge:
		operation = "ack"
	case c.Op == proto.TakeBack:
		operation = "takeback"
	case c.Op == proto.Reject:
		operation = "reject"
	case c.Op == proto.Release, c.Visibility == 0:
		operation = "release"
	}
	args := []string{operation, itoa(c.Visibility.Milliseconds()), c.Reason, c.Deployment, g.o.Consumer}
	var asked []int
	for i, r := range c.Receipts {
		if r.Topic != hash {
			reply.Codes[i] = errs.MessageNotFound
			continue
		}
		asked = append(asked, i)
		args = append(args, streamID{r.Offset, r.Group}.String(), strconv.FormatUint(r.Epoch&(1<<countBits-1), 10), strconv.FormatUint(r.Epoch>>countBits, 10))
	}
	if len(asked) == 0 {
		return reply, nil
	}
	err := g.up.call(ctx, false, func(client valkey.Client) error {
		result := g.evalGroup(ctx, client, scriptSettle, c.Topic, c.Group, args)
		var codes []string
		if err := tuple.Of(result.ToArray()).Scan("the settle script", &codes, &reply.ExpiresAt); err != nil {
			return err
		}
		if len(codes) != len(asked) {
			return errs.New(errs.Internal, "malformed upstream response to the settle script: %d codes for %d leases", len(codes), len(asked))
		}
		for i, code := range codes {
			reply.Codes[asked[i]] = settleCodes[code]
			if code == "rejected" {
				reply.Count++
			}
		}
		return nil
	})
	switch {
	case err != nil:
	case operation == "release", operation == "reject", operation == "takeback":
		g.waits.wake(c.Topic)
	case operation == "ack":
		g.waits.freed(c.Topic)
	}
	return reply, err
}

// settleCodes maps the status words that lua/settle.lua returns to error codes.
var settleCodes = map[string]errs.Code{
	"ok": errs.OK, "gone": errs.MessageNotFound, "stale": errs.NotHolder, "released": errs.NotInFlight,
	"rejected": errs.OK, "over": errs.LeaseExpired, "expiry": errs.ExtendPastExpiry,
}

// peekRounds limits the Lua script calls of one peek (a read that leases nothing). A peek may need many, because it saves no position and
// must skip the messages addressed to other deployments each time.
const peekRounds = 100

// peek returns the messages that a receive would, without leasing them.
func (g *Gateway) peek(ctx context.Context, q query.Peek) ([]proto.Delivery, error) {
	var ds []proto.Delivery
	run := func(client valkey.Client) error {
		ds = ds[:0]
		cursor := ""
		for range peekRounds {
			args := []string{strconv.Itoa(max(q.Max, 1) - len(ds)), q.Deployment, cursor}
			result := g.evalGroup(ctx, client, scriptPeek, q.Topic, q.Group, args)
			var rows []valkey.ValkeyMessage
			err := tuple.Of(result.ToArray()).Scan("the peek script", &rows, &cursor)
			if err != nil {
				return err
			}
			if ds, err = g.appendDeliveries(ds, q.Topic, q.Group, rows, false); err != nil || cursor == "" {
				return err
			}
		}
		return nil
	}
	if g.reader.use(ctx, run) {
		return ds, nil
	}
	err := g.up.call(ctx, true, run)
	return ds, err
}
