package server

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/httpconn"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
)

// This file routes publishes between regions. Its handlers do their own authorization, because another region's rules may apply.
// regional.go adapts the messages that end up stored here.

const regionsPrefix = "/regions/"

// regionRouter is what the server needs from region failover. server/region implements it and documents each method.
type regionRouter interface {
	// These methods describe the local region and this node's health.
	Local() string
	HasNeighbours() bool
	Leaderless() *atomic.Bool
	Isolated() bool
	AwaitElection(ctx context.Context)

	// These methods pass publishes for the local region to a neighbouring one when this node cannot store them.
	CheckHandOver(topic string) *errs.Error
	HandOver(ctx context.Context, p *forward.Request) *forward.Response

	// These methods handle requests whose home is a neighbouring region.
	Home(region string) (forward.Neighbour, *errs.Error)
	Authenticate(region string, r *http.Request, state *tls.ConnectionState) (*auth.Principal, error)
	CallerOf(p *auth.Principal) string
	Wrap(e *forward.Envelope, m proto.NewMessage, bodyBytes int64) (proto.NewMessage, int64)

	// These methods accept publishes that a neighbouring region sends here.
	Caller(caller, topic string) (*auth.Principal, *errs.Error)
	Backdate(m proto.NewMessage, age time.Duration, topic *proto.TopicSettings) (proto.NewMessage, *errs.Error)
}

func (x *exchange) routeLocal(rest string, escaped bool) (handler, Access, *errs.Error) {
	h, access, e := x.routeTopic(rest, escaped)
	if e == nil && x.s.leaderless.Load() && x.Op.Publishes() {
		return (*exchange).publishLeaderless, 0, nil
	}
	return h, access, e
}

func (x *exchange) routeRegion(rest string, escaped bool) (handler, Access, *errs.Error) {
	name, _, _ := strings.Cut(rest, "/")
	rest, ok := strings.CutPrefix(rest[len(name):], topicPrefix)
	if !ok {
		return nil, 0, errs.Of(errs.NotFound)
	}
	local := name == x.s.regions.Local()
	if local && !forward.FromNeighbour(x.R.Header) {
		return x.routeLocal(rest, escaped)
	}
	h, access, e := x.routeTopic(rest, escaped)
	switch {
	case e != nil, local && !x.Op.Publishes():
		return h, access, e
	case local:
		return (*exchange).publishFromNeighbour, 0, nil
	}
	home, e := x.s.regions.Home(name)
	if e != nil {
		return nil, 0, e
	}
	if x.Op == request.OpAcknowledge || x.Op == request.OpExtend {
		return func(x *exchange) *errs.Error { return x.settleForNeighbour(name, home) }, 0, nil
	}
	if !x.Op.Publishes() {
		e = errs.New(errs.BadRequest, "this cluster is region %s, and forwards only publishes and changes of leases to region %s", x.s.regions.Local(), name)
		e.Hint = "send receives to the nodes of the message's own region"
		return nil, 0, e
	}
	return func(x *exchange) *errs.Error { return x.publishForNeighbour(name, home) }, 0, nil
}

// publishHere stores a single-message or batch publish in this cluster.
func (x *exchange) publishHere() *errs.Error {
	x.s.unknown.check(x.R.Header)
	if x.Op == request.OpBatch {
		return x.sendBatch()
	}
	return x.send()
}

// publishFromNeighbour stores messages that a neighbouring region forwards to this one, or returns after holding them during this region's
// outage.
func (x *exchange) publishFromNeighbour() *errs.Error {
	if x.s.regions.Isolated() {
		return errs.New(errs.NoLeader, "this node has no quorum")
	}
	topic := x.Topic
	// Authorize without a topic: publishing on behalf of others needs a scope that covers all topics.
	x.Topic = ""
	e := x.Authorize(auth.Region | Admin)
	x.Topic = topic
	// Respond 401 instead of 403. The neighbouring region would take a 403 to mean that the original publisher was rejected, not its own
	// token.
	if e != nil && e.Code == errs.Forbidden {
		return errs.New(errs.Unauthorized, "a neighbouring region needs a token with the scope region")
	}
	if e != nil {
		return e
	}
	if err := access.Check(x.R.Context()); err != nil { // the publisher is judged by the same tokens
		return errs.From(err)
	}
	x.regional, e = newRegional(x)
	if e != nil {
		return e
	}
	if x.R.Header[forward.HeaderRelocation] != nil {
		x.Principal = nil // apply no token limits: the sending region has applied those of the publishers
		e = x.regional.beginRelocation()
	} else {
		x.Principal, e = x.s.regions.Caller(x.R.Header.Get(forward.HeaderCaller), topic)
		if e == nil {
			e = x.CountRequest()
		}
	}
	if e != nil {
		return e
	}
	return x.publishHere()
}

// publishForNeighbour forwards a publish to its home region, or stores it in a local outbox topic if that region is unavailable.
func (x *exchange) publishForNeighbour(region string, home forward.Neighbour) *errs.Error {
	caller, e := x.authorizeAs(region)
	if e == nil {
		x.regional, e = newRegional(x)
	}
	if e != nil {
		return e
	}
	r, begun := *x.R, time.Now()
	envelope := forward.Envelope{Topic: x.Topic, Caller: caller, AllZones: r.Header.Get(wire.HeaderDurability) == "all"}
	if home.Up() {
		p, e := x.outgoing(region)
		if e != nil {
			return e
		}
		p.Header.Set(forward.HeaderCaller, caller)
		begun = time.Now()
		if x.relay(p, home.Forward(r.Context(), p)) {
			return nil
		}
		r.Body, x.Start = io.NopCloser(bytes.NewReader(p.Buffered)), time.Now()
		if p.Rest != nil {
			r.Body = io.NopCloser(io.MultiReader(r.Body, x.R.Body))
		}
	}
	// A home node that hands a publish over may also send it to another neighbour.
	if x.regional.uncertain || r.Header[forward.HeaderPublishID] != nil {
		envelope.Forwarding = max(time.Since(begun), time.Millisecond)
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	e = home.CheckDeferral(ctx, caller, x.Topic)
	if e == nil {
		e = checkResidency(r.Header[wire.HeaderResidency], region)
	}
	if e != nil {
		return e
	}
	x.regional.homeName, x.regional.home, x.regional.envelope = region, home, envelope
	x.R, x.Topic = &r, home.Outbox()
	return x.publishHere()
}

// settleForNeighbour forwards an acknowledgement or a visibility change to its home region. A publisher that leased its own message sends
// these to the address that it published to. The home region checks the client's own credentials.
func (x *exchange) settleForNeighbour(region string, home forward.Neighbour) *errs.Error {
	var e *errs.Error
	// Not nil: a nil Authorization value would make the forwarded request use this cluster's token.
	credentials := []string{}
	switch principal, err := x.s.regions.Authenticate(region, x.R, httpconn.TLSState(x.R)); {
	case err != nil:
		e = errs.From(err)
	case principal == nil:
		e = x.Authorize(Receive | auth.Region | Admin)
	default:
		credentials = x.R.Header["Authorization"]
	}
	var p *forward.Request
	x.regional = (&regional{x: x})
	if e == nil {
		p, e = x.outgoing(region)
	}
	if e != nil {
		return e
	}
	p.Header["Authorization"] = credentials
	res := home.Forward(x.R.Context(), p)
	switch {
	// An earlier attempt may have ended the lease, which would make its retry fail. So after such an attempt, any failure is an unknown
	// outcome.
	case p.Uncertain && (res == nil || res.Status/100 != 2):
		return errs.New(errs.OutcomeUnknown, "a node of region %s stopped responding, and may have changed the lease", region)
	case !x.relay(p, res):
		return errs.New(errs.RegionUnavailable, "region %s is unavailable; it redelivers the message when the lease ends", region)
	}
	return nil
}

// authorizeAs authorizes a publish by the tokens of its home region. It returns the value of the header that identifies the publisher to
// that region.
func (x *exchange) authorizeAs(region string) (caller string, e *errs.Error) {
	p, err := x.s.regions.Authenticate(region, x.R, httpconn.TLSState(x.R))
	switch {
	case err != nil:
		return "", errs.From(err)
	case p == nil: // the home region needs no token, but this cluster's rules still apply
		return x.s.regions.CallerOf(nil), x.Authorize(Publish | auth.Region | Admin)
	case !p.Allows(Publish, x.Topic):
		return "", request.Forbidden(Publish, x.Topic)
	case x.R.Header[wire.HeaderHoldGroup] != nil && !p.Allows(Receive, x.Topic):
		return "", holdForbidden()
	}
	x.Principal = p
	return x.s.regions.CallerOf(p), x.CountRequest()
}

// publishLeaderless waits for an election, and passes the publish to a neighbouring region if there is no quorum for one.
func (x *exchange) publishLeaderless() *errs.Error {
	regions := x.s.regions
	ctx, cancel := x.CommandContext()
	regions.AwaitElection(ctx)
	cancel()
	x.Start = time.Now() // reset the request's start time, so that the wait for the election does not count against the client's minimum transfer rate
	e := x.Authorize(Publish)
	if e == nil && !regions.Isolated() {
		return x.publishHere()
	}
	// A node that restarted without a quorum cannot load the tokens, so pass the publish on without authorizing it: the neighbouring region
	// checks it in any case.
	if e == nil || e.Code == errs.NoLeader && regions.Isolated() {
		return x.handOver()
	}
	return e
}

// handOver relays a publish for this region to a neighbouring region. It writes the response unless it returns an error.
func (x *exchange) handOver() *errs.Error {
	regions := x.s.regions
	e := regions.CheckHandOver(x.Topic)
	if e == nil {
		e = checkResidency(x.R.Header[wire.HeaderResidency], regions.Local())
	}
	if e == nil {
		x.regional, e = newRegional(x)
	}
	if e != nil {
		return e
	}
	if x.Cells != nil && x.R.Header[forward.HeaderPublishID] == nil {
		x.regional.id = x.Cells.EpochPrefix(x.Topic) + x.regional.id
	}
	p, e := x.outgoing(regions.Local())
	if e != nil {
		return e
	}
	if x.s.authorizer != nil && x.s.authorizer.Required() {
		// The Authorization value must not be nil, or the request would be sent with this cluster's token.
		p.Header["Authorization"] = append([]string{}, x.R.Header["Authorization"]...)
	}
	// Do not lease the message to its publisher: without a quorum, this node could not acknowledge it.
	delete(p.Header, wire.HeaderHoldGroup)
	delete(p.Header, wire.HeaderHoldVisibility)
	if x.relay(p, regions.HandOver(x.R.Context(), p)) {
		return nil
	}
	return errs.New(errs.NoLeader, "this node has no quorum, and no neighbouring region is available")
}

// checkResidency returns an error unless the values of the residency header let a message be stored outside its home region.
func checkResidency(values []string, home string) *errs.Error {
	for _, value := range values {
		if value == wire.ResidencyStrict {
			return forward.StrictError(home, "the request")
		}
		if value != "" && value != wire.ResidencyFailover {
			return errs.New(errs.InvalidHeader, "%s must be strict or failover", wire.HeaderResidency)
		}
	}
	return nil
}

// outgoing prepares the request for another region. A body that fits one log entry is buffered, so that it can be sent again, or stored
// locally if that region is unavailable. A larger one is streamed.
func (x *exchange) outgoing(home string) (*forward.Request, *errs.Error) {
	_, path, _ := strings.Cut(x.R.URL.EscapedPath(), topicPrefix)
	p := &forward.Request{Home: home, Method: x.R.Method, Path: path, Length: x.R.ContentLength, Header: http.Header{}}
	for name, values := range x.R.Header {
		switch {
		case name == forward.HeaderRelocation, name == forward.HeaderCaller:
		case name == "Content-Type", name == "Accept", protocolHeader(name), stored(name) && !x.s.dropped.has(name) && !hopByHop(x.R.Header, name):
			p.Header[name] = values
		}
	}
	p.Header.Set(wire.HeaderRequestID, x.RequestID())
	if x.Op.Publishes() {
		p.Header.Set(forward.HeaderPublishID, x.regional.id)
	}
	most := limits.MessageBytesMax
	if x.Op == request.OpBatch {
		most = limits.BatchBytesMax
	}
	closing := x.CloseConn
	var e *errs.Error
	// Do not use a pooled buffer for the body: the HTTP transport may still read it after the response.
	p.Buffered, e = x.ReadRaw(nil, most)
	if e != nil && e.Code == errs.MessageTooLarge {
		x.CloseConn, p.Rest, e = closing, &pacedBody{x: x, got: int64(len(p.Buffered))}, nil
	}
	if e == nil {
		e = x.TakeSlot()
	}
	return p, e
}

func protocolHeader(name string) bool {
	return strings.HasPrefix(name, "Vqs-") || strings.HasPrefix(name, "Tercet-")
}

// pacedBody is the rest of a request's body, which has to arrive at the minimum rate.
type pacedBody struct {
	x   *exchange
	got int64
}

func (b *pacedBody) Read(p []byte) (int, error) {
	b.x.SetReadDeadline(b.x.Start, b.got)
	n, err := b.x.R.Body.Read(p)
	b.got += int64(n)
	return n, err
}

// relay sends another region's response to the client. It reports false if there is no response and the request body can still be
// stored or sent again.
func (x *exchange) relay(p *forward.Request, res *forward.Response) (responded bool) {
	x.regional.uncertain = p.Uncertain
	if p.Rest != nil {
		x.SetWriteDeadline(0)
	}
	switch {
	case p.ReadErr != nil:
		x.CloseConn = true
		x.fail(request.BodyError(p.ReadErr))
	case res == nil && p.Consumed:
		x.CloseConn = true
		x.fail(errs.New(errs.RegionUnavailable, "the other region became unavailable during the upload"))
	case res == nil:
		return false
	case res.Status == http.StatusTooManyRequests && p.Uncertain:
		x.fail(errs.Of(errs.RegionUnavailable))
	default:
		h := x.W.Header()
		for name, values := range res.Header {
			if protocolHeader(name) && name != wire.HeaderRole || relayedHeaders[name] {
				h[name] = values
			}
		}
		if res.Status != http.StatusNoContent {
			h["Content-Length"] = []string{strconv.Itoa(len(res.Body))}
		}
		if res.Status == http.StatusTooManyRequests {
			x.Outcome = request.OutcomeThrottled
		} else if res.Status >= http.StatusBadRequest {
			x.Outcome = request.OutcomeRefused
		}
		x.W.WriteHeader(res.Status)
		x.W.Write(res.Body)
	}
	return true
}

var relayedHeaders = map[string]bool{
	"Content-Type": true, "Cache-Control": true, "Retry-After": true, "Www-Authenticate": true, "X-Content-Type-Options": true, wire.HeaderRequestID: true,
}

// newRegional returns the state for a publish that involves another region. It reuses the publish ID from the request's header if another
// region has forwarded the publish, and otherwise generates one.
func newRegional(x *exchange) (*regional, *errs.Error) {
	id, present, e := singleHeader(x.R.Header, forward.HeaderPublishID)
	if !present {
		id = rand.Text()
	} else if !request.ValidID(id) {
		e = errs.New(errs.InvalidHeader, "%s must have 1 to 128 visible characters", forward.HeaderPublishID)
	}
	return &regional{x: x, id: id}, e
}
