package server

import (
	"bytes"
	"net/http"
	"strconv"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/httpconn"
	"tercet.dev/tercet/server/wire"
)

// send answers POST /api/v3/topic/{topic}: one message.
func (x *exchange) send() {
	head, e := x.sendHead()
	if e == nil && head.hold != nil && !x.regional.deferring() { // a deferred message cannot be leased to its publisher
		e = x.beginHold(head.hold, head.msg.Deployment)
	}
	if e != nil {
		x.fail(e)
		return
	}
	msg, require := head.msg, head.require
	if x.regional != nil {
		if msg, e = x.regional.prepare(msg, 0, 0, nil); e != nil {
			x.fail(e)
			return
		}
	}
	if msg.Delay > 0 {
		x.warnOfDelays(msg)
	}
	if x.r.ContentLength > limits.MessageBytesMax {
		x.sendLarge(msg, nil, require)
		return
	}
	buf := getBuffer(int(min(max(x.r.ContentLength, 0), bodyPiece)))
	defer putBuffer(buf)
	buf.b, e = x.readRaw(buf.b, limits.MessageBytesMax)
	if e != nil && e.Code == errs.MessageTooLarge {
		// A body of unknown length that turns out to be large: what has been read is its beginning.
		x.close = false
		x.sendLarge(msg, buf.b, require)
		return
	}
	if e != nil {
		x.fail(e)
		return
	}
	if e := x.meter(len(buf.b)); e != nil {
		x.fail(e)
		return
	}
	msg.Body = buf.b
	publish := engine.Publish{Topic: x.topic, Messages: []engine.NewMessage{msg}}
	size := len(x.topic) + len(msg.ContentType) + len(msg.Key) + len(msg.Deployment) + len(msg.Body) + 64
	for _, h := range msg.Headers {
		size += len(h.Name) + len(h.Value) + 6
	}
	command := make([]byte, 0, size)
	if x.hold == nil {
		command = publish.AppendTo(command)
	} else { // a literal of its own, because this one escapes to the heap
		command = x.withHold(&engine.Publish{Topic: x.topic, Messages: []engine.NewMessage{msg}}).AppendTo(command)
	}
	reply, e := x.publish(command, require)
	if e != nil {
		x.fail(e)
		return
	}
	buf.b = x.answerSent(reply, buf.b)
}

// sendHead is what the headers of a send say.
type sendHead struct {
	msg     engine.NewMessage // without a body
	require raft.Require
	hold    *hold
}

// sendHead reads the request's headers, unless they are those of the connection's last send.
func (x *exchange) sendHead() (*sendHead, *errs.Error) {
	w, direct := x.w.(*httpconn.Response)
	if direct {
		if h, ok := w.Memo().(*sendHead); ok {
			return h, nil
		}
	}
	h := new(sendHead)
	var e *errs.Error
	var keyDropped bool
	if h.require, e = requireOf(x.r.Header); e != nil {
		return nil, e
	}
	if h.msg, e = messageOf(x.r.Header, x.s.dropped); e == nil {
		keyDropped, e = x.s.checkKey(&h.msg)
	}
	if e == nil {
		h.hold, e = holdOf(x.r.Header, &h.msg)
	}
	if e == nil && direct && !keyDropped { // the cluster may be finalized before the next send
		w.SetMemo(h)
	}
	return h, e
}

// answerSent answers a send. The buffer may be the request's body, which nobody reads any more.
func (x *exchange) answerSent(reply raft.Reply, buf []byte) []byte {
	if x.regional.deferring() {
		x.answerDeferred(reply)
		return buf
	}
	sealer, e := x.sealer()
	if e != nil {
		x.fail(e)
		return buf
	}
	if x.hold != nil {
		x.answerHeld(reply, sealer)
		return buf
	}
	id := sealer.MessageID(reply.Published.ID(0))
	if w, ok := x.w.(*httpconn.Response); ok && w.Untouched() && reply.Worth == "" {
		x.s.metrics.published(reply.Zones, int(reply.Published.Count))
		w.Created(reply.Published.Index, reply.Term, reply.Zones, id, x.requestID())
		return buf
	}
	out := x.published(reply, 2)
	out.set(wire.HeaderMessageID, id)
	out.set(wire.HeaderRequestID, x.requestID())
	x.w.Header()["Content-Type"] = jsonType
	x.w.WriteHeader(http.StatusCreated)
	body := append(buf[:0], `{"messageId":"`...)
	body = append(body, id...)
	body = append(body, '"', '}')
	x.w.Write(body)
	return body
}

// publish has a publish command carried out.
func (x *exchange) publish(command []byte, require raft.Require) (raft.Reply, *errs.Error) {
	if e := x.holdSlot(); e != nil {
		return raft.Reply{}, e
	}
	return x.store(command, require)
}

// store is publish for a request that holds a slot.
func (x *exchange) store(command []byte, require raft.Require) (raft.Reply, *errs.Error) {
	if e := x.named(); e != nil {
		return raft.Reply{}, e
	}
	reply, e := x.propose(raft.Proposal{Command: command, Require: require})
	if e != nil && e.Code == errs.BadRequest {
		// All else was checked before: only the topic's retention is not known here.
		e = errs.New(errs.InvalidHeader, "%s is longer than the message's retention in this topic", wire.HeaderDelay)
	}
	return reply, e
}

// propose has a command carried out within the request's time. A refusal by the engine is returned as an error.
func (x *exchange) propose(p raft.Proposal) (raft.Reply, *errs.Error) {
	p.Timeout = x.s.limits.RequestTimeout
	reply, err := x.s.backend.Propose(x.r.Context(), p)
	if err != nil {
		return reply, errs.From(err)
	}
	if reply.Code != errs.OK {
		return reply, x.resultError(&reply.Result)
	}
	return reply, nil
}

// sealer returns what turns message IDs and receipts into text. It changes only when a node first learns the
// secret.
func (x *exchange) sealer() (*engine.Sealer, *errs.Error) {
	secret := x.s.backend.Secret()
	if k := x.s.keyed.Load(); k != nil && bytes.Equal(k.secret, secret) {
		return k.sealer, nil
	}
	if len(secret) == 0 {
		return nil, errs.New(errs.NoLeader, "this node has not joined its cluster yet")
	}
	k := &keyed{secret: bytes.Clone(secret), sealer: engine.NewSealer(secret)}
	x.s.keyed.Store(k)
	return k.sealer, nil
}

// named refuses what its answer could not name. A node that has met its cluster knows it from then on.
func (x *exchange) named() *errs.Error {
	if x.s.keyed.Load() != nil {
		return nil
	}
	_, e := x.sealer()
	return e
}

// keyed is a Sealer and the secret it was made with.
type keyed struct {
	secret []byte
	sealer *engine.Sealer
}

// resultError is the error of a result that refuses.
func (x *exchange) resultError(r *engine.Result) *errs.Error {
	e := errs.Of(r.Code)
	e.RetryAfter = r.RetryAfter
	switch r.Code {
	case errs.ConcurrencyLimit, errs.UnsettledLimit:
		e.Fields = map[string]any{"currentInflight": r.Inflight}
		if r.Count > 0 {
			e.Fields["maxConcurrency"] = r.Count
		}
	case errs.Duplicate:
		if sealer, e2 := x.sealer(); e2 == nil {
			e.Fields = map[string]any{"originalMessageId": sealer.MessageID(r.Original)}
		}
	case errs.CoalescedPending:
		e.Fields = map[string]any{"coalescedCount": r.Count}
	case errs.ExtendPastExpiry:
		e.Fields = map[string]any{"messageExpiresAt": string(wire.AppendTime(nil, r.ExpiresAt))}
	}
	return e
}

// headerSetter sets answer headers whose values share one backing array.
type headerSetter struct {
	h      http.Header
	values []string
}

func (s *headerSetter) set(name, value string) {
	n := len(s.values)
	s.values = append(s.values, value)
	s.h[name] = s.values[n : n+1 : n+1]
}

// published sets the headers that say where a publish is, and leaves room for more.
func (x *exchange) published(reply raft.Reply, more int) headerSetter {
	x.s.metrics.published(reply.Zones, int(reply.Published.Count))
	return x.proof(reply, more)
}

// proof is published without counting it.
func (x *exchange) proof(reply raft.Reply, more int) headerSetter {
	out := headerSetter{h: x.w.Header(), values: make([]string, 0, 3+more)}
	if reply.Worth != "" {
		out.set(wire.HeaderDurability, reply.Worth)
	} else {
		out.set(wire.HeaderZones, strconv.Itoa(reply.Zones))
		out.set(wire.HeaderPosition, strconv.FormatUint(reply.Published.Index, 10))
		out.set(wire.HeaderTerm, strconv.FormatUint(reply.Term, 10))
	}
	return out
}

// requireOf reads Tercet-Durability.
func requireOf(h http.Header) (raft.Require, *errs.Error) {
	value, present, e := one(h, wire.HeaderDurability)
	switch {
	case e != nil:
		return 0, e
	case !present:
		return raft.Default, nil
	case value == "in-sync":
		return raft.InSyncZones, nil
	case value == "all":
		return raft.AllZones, nil
	}
	return 0, errs.New(errs.InvalidHeader, "%s must be all or in-sync", wire.HeaderDurability)
}
