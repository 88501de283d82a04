package server

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// acknowledge handles DELETE /api/v3/topic/{topic}/consumer/{group}/lease/{receiptHandle}.
func (x *exchange) acknowledge() *errs.Error {
	settle := proto.Settle{Op: proto.Acknowledge}
	e := x.readCoverage(&settle)
	if e == nil {
		_, e = x.settle(settle)
	}
	if e != nil {
		return e
	}
	x.WriteNoContent()
	return nil
}

// extendBodyMax bounds the body of a visibility change.
const extendBodyMax = 4 << 10

// extend handles PATCH on a lease, with and without /visibility.
func (x *exchange) extend() *errs.Error {
	buf := request.GetBuffer(0)
	defer request.PutBuffer(buf)
	var e *errs.Error
	buf.B, e = x.ReadBody(buf.B, extendBodyMax)
	if e != nil {
		return e
	}
	in, e := parseExtend(buf.B)
	if e != nil {
		return e
	}
	settle, e := in.command(x)
	if e != nil {
		return e
	}
	handoff, e := x.readHandoff(&settle)
	if e == nil {
		e = x.readKindOfRelease(&settle)
	}
	var accepted int64
	if e == nil {
		accepted, e = x.settle(settle)
	}
	if e != nil {
		if e.Code == errs.ExtendPastExpiry && e.Fields != nil {
			e.Fields["requestedExpiresAt"] = string(wire.AppendTime(nil, time.Now().Add(settle.Visibility).UnixMilli()))
		}
		return e
	}
	h := x.W.Header()
	h[wire.HeaderRequestID] = []string{x.RequestID()}
	h["Content-Type"] = request.JSONType
	if handoff {
		h[wire.HeaderHandoff] = []string{handoffOutcome(&settle, accepted)}
	}
	x.reportRejected(&settle, accepted)
	io.WriteString(x.W, `{"success":true}`)
	return nil
}

// readKindOfRelease applies the headers that make a release something other than a failure.
func (x *exchange) readKindOfRelease(s *proto.Settle) *errs.Error {
	e := x.readReject(s)
	if e == nil {
		e = x.readSnooze(s)
	}
	if e == nil {
		e = x.readInterrupted(s)
	}
	if e == nil {
		e = x.readUnstarted(s)
	}
	return e
}

// acknowledgeMany handles POST /api/v3/topic/{topic}/consumer/{group}/acknowledge.
func (x *exchange) acknowledgeMany() *errs.Error {
	in, e := x.readLeases()
	if e == nil && (in.VisibilityTimeoutSeconds != nil || in.Release || in.Reason != "") {
		e = errs.New(errs.InvalidBody, "an acknowledgement takes only receiptHandles")
	}
	if e != nil {
		return e
	}
	return x.settleMany(in.ReceiptHandles, proto.Settle{Op: proto.Acknowledge})
}

func (x *exchange) readLeases() (in wire.Leases, e *errs.Error) {
	buf := request.GetBuffer(0)
	defer request.PutBuffer(buf)
	buf.B, e = x.ReadBody(buf.B, request.JSONBodyMax)
	if e != nil {
		return in, e
	}
	if handles, plain := parseHandles(string(buf.B)); plain {
		return wire.Leases{ReceiptHandles: handles}, nil
	}
	e = request.DecodeUTF8(buf.B, &in)
	return in, e
}

// parseHandles is a fast path for the usual body of an acknowledgement, which has only receipt handles and no white space.
// encoding/json would take longer than the engine does to apply it. For any other body, ok is false.
func parseHandles(body string) (handles []string, ok bool) {
	body, ok = strings.CutPrefix(body, `{"receiptHandles":["`)
	if !ok {
		return nil, false
	}
	if body, ok = strings.CutSuffix(body, `"]}`); !ok {
		return nil, false
	}
	handles = strings.Split(body, `","`)
	return handles, !slices.ContainsFunc(handles, func(h string) bool { return !request.ValidName(strings.TrimSuffix(h, wire.HandedOver)) })
}

// extendMany handles POST /api/v3/topic/{topic}/consumer/{group}/extend.
func (x *exchange) extendMany() *errs.Error {
	in, e := x.readLeases()
	if e != nil {
		return e
	}
	seconds := in.VisibilityTimeoutSeconds
	switch {
	case seconds == nil:
		return badVisibility()
	case len(in.Reason) > limits.ReasonBytesMax || in.Reason != "" && !in.Release:
		return errs.New(errs.InvalidBody, "reason must have at most %d bytes and needs \"release\": true", limits.ReasonBytesMax)
	}
	s, e := visibilityChange{*seconds, in.Release, in.Reason}.command(x)
	if e == nil {
		e = x.readKindOfRelease(&s)
	}
	if e != nil {
		return e
	}
	return x.settleMany(in.ReceiptHandles, s)
}

// settleMany changes several leases with one command, and responds with those that failed.
func (x *exchange) settleMany(handles []string, s proto.Settle) *errs.Error {
	if n := len(handles); n < 1 || n > limits.ReceiveBatchMax {
		return errs.New(errs.InvalidBody, "receiptHandles must be 1 to %d receipt handles", limits.ReceiveBatchMax)
	}
	e := x.scopeSettle(&s)
	sealer, e2 := x.Sealer()
	e = cmp.Or(e, e2)
	if e != nil {
		return e
	}
	codes := make([]errs.Code, len(handles))
	asked := make([]int, 0, len(handles))
	s.Receipts = make([]proto.Receipt, 0, len(handles))
	if slices.ContainsFunc(handles, func(handle string) bool { return strings.HasSuffix(handle, wire.HandedOver) }) {
		s.Deployment = ""
	}
	for i, handle := range handles {
		receipt, err := sealer.ParseReceipt(strings.TrimSuffix(handle, wire.HandedOver))
		switch {
		case err != nil:
			codes[i] = errs.From(err).Code
		case receipt.Epoch == 0:
			codes[i] = errs.LeaseExpired // a receipt handle from a peek has no lease
		default:
			asked = append(asked, i)
			s.Receipts = append(s.Receipts, receipt)
		}
	}
	if len(asked) > 0 {
		e = x.TakeSlot()
		if e != nil {
			return e
		}
		x.fitLevel(&s)
		reply, e := x.Propose(raft.Proposal{Command: s.AppendTo(make([]byte, 0, 64+16*len(asked)))})
		if e == nil && len(reply.Codes) != len(asked) {
			e = errs.New(errs.Internal, "the engine returned %d results for %d leases", len(reply.Codes), len(asked))
		}
		if e != nil {
			return e
		}
		x.reportRejected(&s, reply.Count)
		x.reportSnoozed(&s, &reply)
		for i, code := range reply.Codes {
			codes[asked[i]] = code
		}
	}
	out := wire.Settled{Failed: []wire.SettleFailure{}}
	for i, code := range codes {
		if code == errs.OK {
			out.Succeeded++
			continue
		}
		out.Failed = append(out.Failed, wire.SettleFailure{ReceiptHandle: handles[i], Code: code.String(), Error: errs.Of(code).Text()})
	}
	x.WriteOK(out)
	return nil
}

// scopeSettle sets the command's topic, group and, if the request names one, deployment.
func (x *exchange) scopeSettle(s *proto.Settle) (e *errs.Error) {
	s.Topic, s.Group = x.Topic, x.Group
	s.Deployment, e = deploymentHeader(x.R.Header)
	return e
}

// settle acknowledges, extends or releases the lease named in the path, and returns the Count of the engine's result.
func (x *exchange) settle(s proto.Settle) (int64, *errs.Error) {
	if e := x.scopeSettle(&s); e != nil {
		return 0, e
	}
	sealer, e := x.Sealer()
	if e != nil {
		return 0, e
	}
	handle, over := strings.CutSuffix(x.Param("receiptHandle"), wire.HandedOver)
	if over {
		s.Deployment = ""
	}
	receipt, err := sealer.ParseReceipt(handle)
	if err != nil {
		return 0, errs.From(err)
	}
	if receipt.Epoch == 0 {
		// A receipt handle from a peek has no lease.
		return 0, errs.Of(errs.LeaseExpired)
	}
	receipts := [1]proto.Receipt{receipt}
	s.Receipts = receipts[:]
	if e := x.TakeSlot(); e != nil {
		return 0, e
	}
	x.fitLevel(&s)
	reply, e := x.Propose(raft.Proposal{Command: s.AppendTo(make([]byte, 0, len(x.Topic)+len(x.Group)+len(s.Deployment)+64))})
	if e != nil {
		return 0, e
	}
	if len(reply.Codes) == 1 && reply.Codes[0] != errs.OK {
		reply.Code = reply.Codes[0]
		return 0, x.ResultError(&reply.Result)
	}
	x.reportSnoozed(&s, &reply)
	return reply.Count, nil
}

// visibilityChange is the body of a visibility change. It sets the lease to end in the given seconds. With release, it ends the lease
// now and delays redelivery by that time.
type visibilityChange struct {
	seconds int64
	release bool
	// reason is stored as the message's last error for the group.
	reason string
}

// command checks the range of the change and returns its command, without receipts.
func (in visibilityChange) command(x *exchange) (proto.Settle, *errs.Error) {
	s := proto.Settle{Op: proto.Extend, Visibility: time.Duration(in.seconds) * time.Second, Reason: in.reason}
	switch {
	case in.seconds < 0, in.seconds > raisedMax:
		return s, badVisibility()
	case in.seconds > visibilityMax && !in.release && x.Cluster == nil:
		return s, errs.New(errs.InvalidBody, "visibilityTimeoutSeconds must be a whole number from 0 to %d at a gateway", visibilityMax)
	case in.seconds > visibilityMax:
		// No lease is that long, so even without "release" this is the SDK's request for a later retry.
		// Unlike a shorter release, this one is refused if the message would expire before its redelivery.
		s.Op = proto.Postpone
		return s, x.NeedCluster("a release for more than an hour")
	case in.release:
		s.Op = proto.Release
	}
	return s, nil
}

func badVisibility() *errs.Error {
	return errs.New(errs.InvalidBody, "visibilityTimeoutSeconds must be a whole number from 0 to %d", raisedMax)
}

// parseExtend parses {"visibilityTimeoutSeconds": n, "release": bool, "reason": text}; the last two are optional. It ignores unknown
// scalar fields, and rejects duplicate fields, fractions, exponents and trailing data.
func parseExtend(body []byte) (in visibilityChange, e *errs.Error) {
	const member = "visibilityTimeoutSeconds"
	malformed := errs.New(errs.InvalidBody, `the body must be {"%s": n} with a whole number from 0 to %d`, member, visibilityMax)
	// Fast path for the usual body.
	if rest, ok := bytes.CutPrefix(body, []byte(`{"`+member+`":`)); ok {
		if digits, ok := bytes.CutSuffix(rest, []byte("}")); ok {
			if v, ok := jsonInteger(string(bytes.Trim(digits, " \t\r\n"))); ok && v <= visibilityMax {
				return visibilityChange{seconds: v}, nil
			}
		}
	}
	if !utf8.Valid(body) {
		return in, malformed
	}
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.UseNumber()
	seen := make(map[string]bool)
	if t, err := dec.Token(); err != nil || t != json.Delim('{') {
		return in, malformed
	}
	for dec.More() {
		t, err := dec.Token()
		name, ok := t.(string)
		if err != nil || !ok || seen[name] {
			return in, malformed
		}
		seen[name] = true
		t, err = dec.Token()
		if err != nil {
			return in, malformed
		}
		switch name {
		case member:
			n, ok := t.(json.Number)
			if ok {
				in.seconds, ok = jsonInteger(n.String())
			}
			if !ok {
				return in, malformed
			}
		case "release":
			if in.release, ok = t.(bool); !ok {
				return in, errs.New(errs.InvalidBody, "release must be true or false")
			}
		case "reason":
			if in.reason, ok = t.(string); !ok || len(in.reason) > limits.ReasonBytesMax {
				return in, errs.New(errs.InvalidBody, "reason must be a string of at most %d bytes", limits.ReasonBytesMax)
			}
		default:
			if _, nested := t.(json.Delim); nested {
				return in, malformed
			}
		}
	}
	if _, err := dec.Token(); err != nil || !seen[member] { // the closing brace
		return in, malformed
	}
	if _, err := dec.Token(); err != io.EOF {
		return in, malformed
	}
	if in.reason != "" && !in.release {
		return in, errs.New(errs.InvalidBody, "reason needs \"release\": true")
	}
	return in, nil
}

// jsonInteger parses a non-negative JSON integer without a fraction or exponent.
func jsonInteger(s string) (int64, bool) {
	if len(s) > 1 && strings.HasPrefix(s, "0") {
		return 0, false
	}
	return request.ParseDecimal(s)
}

// readCoverage parses the header that says how many coalesced messages an acknowledgement also covers. Those are newer messages with the
// same concurrency key that were merged into the delivered one.
func (x *exchange) readCoverage(s *proto.Settle) *errs.Error {
	n, e := numberHeader(x.R.Header, wire.HeaderIfCoalesced, 0, concurrencyMax, 0)
	if e != nil || n == 0 {
		return e
	}
	s.Op, s.Coalesced = proto.AcknowledgeCoalesced, uint32(n)
	return x.NeedCluster(wire.HeaderIfCoalesced)
}

// readHandoff turns a visibility change into a handoff, which releases the message without counting a failed delivery. It does so if the
// request has the handoff header and the new timeout is 0. asked reports whether the response must say whether the handoff was accepted.
func (x *exchange) readHandoff(s *proto.Settle) (asked bool, e *errs.Error) {
	n, e := numberHeader(x.R.Header, wire.HeaderHandoff, 0, 1, 0)
	if e != nil || n == 0 {
		return false, e
	}
	if e := x.NeedCluster(wire.HeaderHandoff); e != nil {
		return false, e
	}
	if s.Visibility == 0 {
		s.Op, s.Reason = proto.HandOff, ""
	}
	return true, nil
}

// handoffOutcome returns the response header value that says whether a handoff (a release that counts no failed delivery) was accepted.
// accepted is the number of handoffs that the engine accepted.
func handoffOutcome(s *proto.Settle, accepted int64) string {
	switch {
	case s.Op != proto.HandOff:
		return "not_immediate"
	case accepted == 0:
		return "limit_reached"
	}
	return "accepted"
}
