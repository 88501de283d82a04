package gateway

import (
	"cmp"
	"context"
	"strconv"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway/internal/tuple"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// changeParked redrives or drops dead letters.
func (g *Gateway) changeParked(ctx context.Context, c *proto.Parked) (reply raft.Reply, err error) {
	operation := "drop"
	if c.Op == proto.Redrive {
		operation = "redrive"
	}
	reply.Count, reply.Next, _, err = g.parked(ctx, c, operation, "")
	if err == nil && reply.Count > 0 {
		g.waits.wake(c.Topic)
	}
	return reply, err
}

const (
	// A page of dead letters ends after listBytes of bodies or listScripts script calls.
	listBytes   = 4 << 20
	listScripts = 100
)

// listParked returns a page of dead letters. A selective filter can take several script calls.
func (g *Gateway) listParked(ctx context.Context, q query.DeadLetters) (next uint64, page []proto.ParkedMessage, err error) {
	next = q.From
	size := 0
	for range listScripts {
		var rows []proto.ParkedMessage
		_, next, rows, err = g.parked(ctx, &proto.Parked{Topic: q.Topic, Group: q.Group, Filter: q.Filter, Max: q.Max - len(page), From: next}, "list", q.Deployment)
		for i := range rows {
			size += len(rows[i].Delivery.Body)
		}
		page = append(page, rows...)
		if err != nil || next == 0 || len(page) >= q.Max || size >= listBytes {
			break
		}
	}
	return next, page, err
}

// parkReasons maps the reasons of lua/parked.lua to the engine's, with the text for a dead letter that has no error of its own.
var parkReasons = map[string]struct {
	code proto.ParkReason
	text string
}{
	"lease_expired": {proto.ParkLeaseExpired, "the lease ran out"},
	"rejected":      {proto.ParkRejected, "rejected by the consumer"},
	"released":      {proto.ParkReleased, "released without a reason"},
	"expired":       {proto.ParkExpired, "the retention was too short for another delivery"},
}

// parked lists, redrives or drops a group's dead letters with one script call. c.From and next are the script's cursors.
func (g *Gateway) parked(ctx context.Context, c *proto.Parked, operation, deployment string) (count int64, next uint64, rows []proto.ParkedMessage, err error) {
	args := []string{operation, strconv.Itoa(c.Max), strconv.FormatUint(c.From, 10), boolArg(c.DryRun), c.Filter.Error, itoa(c.Filter.Since), itoa(c.Filter.Until), deployment}
	for _, id := range c.Filter.IDs {
		if id.Kind == proto.KindDelayed {
			args = append(args, "d"+strconv.FormatUint(id.Index, 10))
		} else {
			args = append(args, "p"+entryID(id))
		}
	}
	// A repeated change would select further dead letters, beyond c.Max.
	err = g.up.call(ctx, operation == "list" || c.DryRun, func(client valkey.Client) error {
		result := g.evalGroup(ctx, client, scriptParked, c.Topic, c.Group, args)
		var list []valkey.ValkeyMessage
		if err := tuple.Of(result.ToArray()).Scan("the dead letter script", &count, &next, &list); err != nil {
			return err
		}
		rows = make([]proto.ParkedMessage, 0, len(list))
		for _, row := range list {
			parts, err := row.ToArray()
			if err != nil || len(parts) != 7 {
				return errs.New(errs.Internal, "malformed dead letter from upstream: %v", err)
			}
			p := proto.ParkedMessage{}
			if p.Delivery, err = g.delivery(c.Topic, c.Group, tuple.Of(parts[:5], nil), false); err != nil {
				return err
			}
			p.ParkedAt, p.Delivery.LeaseUntil = p.Delivery.LeaseUntil, 0
			var reason string
			if err := tuple.Of(parts[5:], nil).Scan("the dead letter script", &p.Error, &reason); err != nil {
				return err
			}
			if p.Delivery.Count == 0 { // its only lease was taken back
				p.Error = "expired before its first delivery"
			}
			p.Reason, p.Error = parkReasons[reason].code, cmp.Or(p.Error, parkReasons[reason].text)
			rows = append(rows, p)
		}
		return nil
	})
	return count, next, rows, err
}
