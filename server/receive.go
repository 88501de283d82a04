package server

import (
	"context"
	"net/http"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

const (
	visibilityMax     = int64(limits.VisibilityMax / time.Second)
	visibilityDefault = int64(limits.VisibilityDefault / time.Second)
	waitMax           = limits.WaitMax
	concurrencyMax    = 1<<31 - 1
)

type receiveOptions struct {
	format      format
	max         int64
	visibility  int64
	concurrency int64
	deployment  string
	latest      bool
	wait        int64
	// confirmsSuspects is wire.HeaderConfirmsSuspects.
	confirmsSuspects bool
	// ahead is wire.HeaderReceiveAhead.
	ahead bool
}

type format uint8

const (
	formatMultipart format = iota
	formatNDJSON
	formatFrames
	formatJSON
)

// base64 reports whether a message is a JSON object, with its body in base64.
func (f format) base64() bool { return f == formatNDJSON || f == formatJSON }

// parseReceive parses the headers of a receive. With byID it ignores those that a receive by ID does not use.
func parseReceive(h http.Header, byID bool) (d receiveOptions, e *errs.Error) {
	switch a := parseAccept(h["Accept"]); {
	case a.batch:
		d.format = formatFrames
	case a.multipart:
		d.format = formatMultipart
	case a.ndjson:
		d.format = formatNDJSON
	case a.json:
		d.format = formatJSON
	default:
		return d, errs.Of(errs.NotAcceptable)
	}
	d.visibility, e = numberHeader(h, wire.HeaderVisibility, 0, visibilityMax, visibilityDefault)
	if e != nil {
		return d, e
	}
	d.concurrency, e = numberHeader(h, wire.HeaderMaxConcurrency, 1, concurrencyMax, 0)
	if e != nil {
		return d, e
	}
	confirms, e := numberHeader(h, wire.HeaderConfirmsSuspects, 0, 1, 0)
	if e != nil {
		return d, e
	}
	d.confirmsSuspects = confirms == 1
	d.deployment, e = receiveDeployment(h)
	if e != nil {
		return d, e
	}
	d.max = 1
	if byID {
		return d, nil
	}
	most := int64(limits.ReceiveMessagesMax)
	if d.format == formatFrames {
		most = limits.ReceiveBatchMax
	}
	d.max, e = numberHeader(h, wire.HeaderMaxMessages, 1, most, 1)
	if e != nil {
		return d, e
	}
	d.wait, e = numberHeader(h, wire.HeaderWait, 0, int64(waitMax/time.Second), 0)
	if e != nil {
		return d, e
	}
	if d.wait > 0 && d.visibility == 0 {
		return d, errs.New(errs.InvalidHeader, "%s cannot be used with a peek (visibility timeout 0)", wire.HeaderWait)
	}
	ahead, e := numberHeader(h, wire.HeaderReceiveAhead, 0, 1, 0)
	if e != nil {
		return d, e
	}
	d.ahead = ahead == 1
	if d.ahead && d.wait > 0 {
		return d, errs.New(errs.InvalidHeader, "%s cannot be used with %s", wire.HeaderWait, wire.HeaderReceiveAhead)
	}
	switch value, present, e := singleHeader(h, wire.HeaderCursorFallback); {
	case e != nil:
		return d, e
	case value == "latest":
		d.latest = true
	case present && value != "earliest":
		return d, errs.New(errs.InvalidHeader, "%s must be earliest or latest", wire.HeaderCursorFallback)
	}
	return d, nil
}

// receive handles POST /api/v3/topic/{topic}/consumer/{group}.
func (x *exchange) receive() *errs.Error {
	d, e := parseReceive(x.R.Header, false)
	if e != nil {
		return e
	}
	if d.visibility == 0 {
		return x.peek(d)
	}
	if d.ahead && !x.receivesAhead() {
		return x.deliver(d, nil)
	}
	if x.s.noteReceive != nil {
		x.s.noteReceive(x.Topic, x.Group, d.deployment)
	}
	receive := proto.Receive{
		Topic: x.Topic, Group: x.Group, Max: int(d.max), Visibility: time.Duration(d.visibility) * time.Second,
		MaxConcurrency: int(d.concurrency), Deployment: d.deployment, Latest: d.latest, By: x.clientName(),
		Existing: x.needsAdmission(), Ahead: d.ahead,
	}
	if d.wait > 0 {
		x.Op, x.LongPoll = request.OpReceiveWait, true
	}
	wait := time.Duration(d.wait) * time.Second
	return x.deliverWithinBudget(d, func() ([]proto.Delivery, *errs.Error) {
		p := raft.Proposal{Command: receive.AppendTo(make([]byte, 0, len(x.Topic)+len(x.Group)+len(d.deployment)+32)), Wait: wait}
		wait = 0 // a second attempt holds memory
		messages, e := x.proposeReceive(p)
		if e == nil || !receive.Existing || e.Code != errs.GroupNotFound && e.Code != errs.TopicNotFound {
			return messages, e
		}
		if e := x.admitGroup(&receive); e != nil {
			return nil, e
		}
		return x.proposeReceive(raft.Proposal{Command: receive.AppendTo(nil)}) // without a wait, of which some may have passed
	})
}

// receiveID handles POST /api/v3/topic/{topic}/consumer/{group}/id/{messageId}.
func (x *exchange) receiveID() *errs.Error {
	d, e := parseReceive(x.R.Header, true)
	if e != nil {
		return e
	}
	id, _, e := x.ParseMessageID(x.Param("messageId"))
	if e != nil {
		return e
	}
	if d.visibility == 0 {
		return x.peekID(d, id)
	}
	receive := proto.ReceiveID{
		Topic: x.Topic, Group: x.Group, ID: id, Visibility: time.Duration(d.visibility) * time.Second,
		MaxConcurrency: int(d.concurrency), Deployment: d.deployment, By: x.clientName(),
	}
	return x.deliverWithinBudget(d, func() ([]proto.Delivery, *errs.Error) {
		messages, e := x.proposeReceive(raft.Proposal{Command: receive.AppendTo(make([]byte, 0, len(x.Topic)+len(x.Group)+len(d.deployment)+64))})
		if e != nil && e.Code == errs.MessageNotFound && d.deployment != "" && x.handedOver(id) {
			receive.Deployment, x.receiptSuffix = "", wire.HandedOver
			messages, e = x.proposeReceive(raft.Proposal{Command: receive.AppendTo(nil)})
		}
		return messages, e
	})
}

// handedOver reports whether the message is leased by a push that was sent without the body, so that the handler may take the lease over
// with a receive by ID.
func (x *exchange) handedOver(id proto.MessageID) bool {
	ctx, cancel := x.CommandContext()
	defer cancel()
	found, e := x.Query(ctx, query.Message{Topic: x.Topic, Group: x.Group, ID: id})
	if e != nil || found.Message == nil {
		return false
	}
	// The message lookup would have failed if a consumer held the message. So if the message has a lease, it belongs to a push delivery.
	lease, e := x.Query(ctx, query.Lease{Topic: x.Topic, Group: x.Group, Offset: found.Message.Receipt.Offset})
	return e == nil && lease.Epoch != 0
}

// proposeReceive applies a receive command and returns the leased messages. A graceful shutdown ends a long poll early.
func (x *exchange) proposeReceive(p raft.Proposal) ([]proto.Delivery, *errs.Error) {
	if e := x.CheckJoined(); e != nil {
		return nil, e
	}
	if e := x.TakeSlot(); e != nil {
		return nil, e
	}
	ctx, cancel := context.WithTimeout(x.R.Context(), x.RequestTimeout+p.Wait)
	defer cancel()
	if p.Wait > 0 {
		p.Stop = x.Drained.Done()
	}
	reply, e := x.ProposeContext(ctx, p)
	if e != nil {
		return nil, e
	}
	if len(reply.Deliveries) == 0 && p.Wait > 0 && x.Draining() {
		return nil, errs.New(errs.Draining, "the node is shutting down and has ended the long poll")
	}
	if reply.Count == proto.MoreAhead && x.receivesAhead() {
		x.W.Header()[wire.HeaderReceiveAhead] = moreAhead
	}
	return reply.Deliveries, nil
}

// peek responds with messages without leasing them.
func (x *exchange) peek(d receiveOptions) *errs.Error {
	x.Op = request.OpPeek
	return x.deliverWithinBudget(d, func() ([]proto.Delivery, *errs.Error) {
		page, e := x.QueryInSlot(query.Peek{Topic: x.Topic, Group: x.Group, Deployment: d.deployment, Max: int(d.max)})
		return page.Messages, e
	})
}

// peekID is peek for a receive by ID.
func (x *exchange) peekID(d receiveOptions, id proto.MessageID) *errs.Error {
	x.Op = request.OpPeek
	return x.deliverWithinBudget(d, func() ([]proto.Delivery, *errs.Error) {
		found, e := x.QueryInSlot(query.Message{Topic: x.Topic, Group: x.Group, Deployment: d.deployment, ID: id})
		switch {
		case found.Refusal != nil:
			return nil, x.ResultError(found.Refusal)
		case found.Message == nil:
			return nil, e
		}
		return []proto.Delivery{*found.Message}, nil
	})
}
