package push

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// A push is one message on its way to its endpoint. The message is under a lease from before it starts.
type push struct {
	d     *Dispatcher
	feed  *feed
	topic string
	// lane is the one that asked for the message, or has taken it over; left is done once it expects nothing of the push any more.
	lane     *lane
	left     sync.Once
	delivery engine.Delivery
	bare     bool
	ticket   *ticket
	begun    time.Time
	// until is when the lease ends by this node's clock, which is the endpoint's as well. The cluster's may be days ahead,
	// when it is a virtual one.
	until time.Time
	// routing: the message does not travel with the request, and the lease is one that a receive by id takes over.
	routing bool
	// held is what of the budget for bodies this push has.
	held int64
}

// lease is how long each lease is that the push holds.
func (p *push) lease() time.Duration { return time.Duration(p.feed.sub.Lease) * time.Second }

// leaveLane lets the lane ask for another message.
func (p *push) leaveLane() { p.left.Do(func() { p.lane.count(-1) }) }

// run makes the request and settles what the endpoint did not.
func (p *push) run() {
	if !p.place() {
		p.ticket.leave()
		return
	}
	defer p.letGo()
	sub, ep := p.feed.sub, p.feed.ep
	if p.exceeds() {
		p.ticket.cancel()
		p.settle(engine.Settle{Op: engine.Acknowledge})
		return
	}
	ready := p.load()
	if !ready {
		p.ticket.cancel()
		return
	}
	a := p.send()
	p.d.metrics.observe(a)
	delay, failure := max(time.Duration(sub.RetryAfter)*time.Second, a.pause), a.reason
	// A receive by ID has replaced the lease, and the release then changes nothing.
	if failure == "" && p.routing && p.d.release(p.topic, sub, p.delivery.Receipt, delay, notReceived) {
		failure = notReceived
	}
	if p.ticket.end() && a.verdict == overloaded && a.pause == 0 { // what it asks for with Retry-After is news
		a.verdict = told
	}
	ep.release(a.verdict, failure, a.pause)
	p.ticket.observe(&a)
	if a.silent && p.inHand() {
		return
	}
	// An answer settles nothing: what it means, the SDK has said to the queue itself.
	if a.reason != "" {
		if held := p.d.release(p.topic, sub, p.delivery.Receipt, delay, a.reason); !held && p.routing {
			p.releaseTaken(delay, a.reason)
		}
	}
	if a.through && (sub.MaxConcurrency > 0 || sub.KeyConcurrency > 0) {
		p.putOff()
	}
}

// notReceived is the failure of a routing-only push that got a 2xx although nobody fetched its message.
const notReceived = "responded without receiving the message by ID"

// putOff gives a message back for as long as its lease still runs, if its handler has asked for a later delivery. The public client
// extends the lease for that: the message would take one of the few places in flight while nobody works on it.
func (p *push) putOff() {
	a, err := p.grant(0)
	if err != nil || a.Next == 0 || a.Story.Groups[0].Count != p.delivery.Count {
		return // it is acknowledged, as nearly always
	}
	r, l := p.delivery.Receipt, a.Story.Groups[0]
	r.Epoch = a.Next
	// Commands have whole seconds: rounded up, or the message would come too early.
	left := time.Duration(l.LeasedUntil-a.Story.VisibleAt)*time.Millisecond + time.Second - time.Millisecond
	p.d.release(p.topic, p.feed.sub, r, left, "the handler asked for a later delivery")
}

// inHandSlack is by how much a lease may differ from what the push knows of it: an extension takes its time. Handlers extend
// theirs after ten seconds at the soonest.
const inHandSlack = 5 * time.Second

// inHand reports whether a handler may be at work though it has not answered. That its request is over says nothing of that: this
// node may have cut it off, or a proxy may have given it up. A lease that is not what the push has made of it does.
func (p *push) inHand() bool {
	if p.d.life.Err() != nil {
		return true
	}
	a, err := p.grant(0)
	if err != nil || a.Next != p.delivery.Receipt.Epoch {
		return true // not known, or taken over
	}
	if p.routing {
		return false
	}
	l := a.Story.Groups[0]
	extended := time.Duration(l.LeasedUntil-l.LeasedAt)*time.Millisecond - p.until.Sub(p.begun)
	return extended.Abs() > inHandSlack
}

// exceeds reports whether this delivery is one more than the subscription allows. The group may allow more, for another
// deployment's subscription. Deliveries before the message was last redriven do not count; only the engine knows of them.
func (p *push) exceeds() bool {
	sub := p.feed.sub
	if sub.MaxDeliveries == 0 || sub.Park || int64(p.delivery.Count)-int64(p.delivery.Handoffs) <= sub.MaxDeliveries {
		return false
	}
	a, err := p.grant(int(sub.MaxDeliveries))
	return err == nil && a.More
}

// grant asks which grant of the message is in force, and whether it was delivered more than most times.
func (p *push) grant(most int) (engine.Answer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), laneTimeout)
	defer cancel()
	return p.d.backend.Query(ctx, engine.Query{Kind: engine.QueryGrant, Topic: p.topic, Group: p.feed.sub.Group, From: p.delivery.Receipt.Offset, Max: most})
}

// releaseTaken makes a message deliverable again whose lease was taken over from this push by a receive by its ID: the
// handler has failed and made no other call. That it is still this delivery shows in the count, which a lease that is
// taken over keeps and every other grant raises.
func (p *push) releaseTaken(delay time.Duration, reason string) {
	r := p.delivery.Receipt
	a, err := p.grant(0)
	if err != nil || a.Next == 0 || a.Story.Groups[0].Count != p.delivery.Count {
		return // it was settled, its lease ran out, or it has been given again
	}
	r.Epoch = a.Next
	p.d.release(p.topic, p.feed.sub, r, delay, reason)
}

// place waits for a place among the endpoint's requests. The lease is kept meanwhile. When the subscription changes, the push goes on
// to the endpoint that it has then, and without one the message is given back: the old one may not answer, and whoever waits there would
// wait for all others to be given up.
func (p *push) place() bool {
	for waits := p.lane.ctx; ; {
		ctx, cancel := context.WithTimeout(waits, p.lease()/3)
		err := p.ticket.wait(ctx)
		cancel()
		if err == nil && (p.lane.ctx.Err() == nil || waits == p.d.life) {
			return true
		}
		if p.d.life.Err() != nil {
			return false
		}
		if p.lane.ctx.Err() != nil {
			next := p.d.successor(p.feed, p.topic)
			switch {
			case next != nil:
				p.ticket.leave()
				p.lane.count(-1)
				next.count(1)
				p.feed, p.ticket, p.lane, waits = next.feed, next.feed.ep.enter(false), next, next.ctx
			case p.giveBack():
				return false
			default:
				waits = p.d.life // attempted in any case, and there may be a successor by then
			}
		}
		if !p.extend() {
			return false
		}
	}
}

// giveBack makes a message deliverable again that was shown to nobody, and reports whether this node has nothing to do with it any more. Where
// the outcome is not known the lease runs out.
func (p *push) giveBack() bool {
	sub, receipt := p.feed.sub, p.delivery.Receipt
	if code, err := p.d.change(p.topic, sub, receipt, engine.Settle{Op: engine.TakeBack}); err != nil || code != errs.BadRequest {
		return true
	}
	// Below feature level 2 it counts as a delivery. The last one that the group allows is attempted all the same: it would be given up unseen.
	ctx, cancel := context.WithTimeout(p.d.life, laneTimeout)
	defer cancel()
	s, _, err := settingsOf(ctx, p.d.backend, p.topic, sub.Group)
	if err != nil || s.MaxDeliveries > 0 && p.delivery.Count >= s.MaxDeliveries {
		return false
	}
	p.d.release(p.topic, sub, receipt, 0, "")
	return true
}

// load reads the message, and decides whether it travels with the request.
func (p *push) load() bool {
	d, sub := p.d, p.feed.sub
	if p.bare {
		if err := d.loads.Acquire(d.life, 1); err != nil {
			return false
		}
		one := []engine.Delivery{p.delivery}
		err := d.backend.Load(one)
		d.loads.Release(1)
		if p.delivery = one[0]; err != nil || p.delivery.Gone {
			// Expired meanwhile; or the node is on its way out, and the lease runs out.
			return false
		}
	}
	size := int64(len(p.delivery.Body))
	// An empty body may look like none to a framework, and the SDK refuses an inline push without one.
	if sub.Type == wire.PushV2Beta && p.delivery.Large == nil && size > 0 && size <= sub.InlineMax && p.hold(size) {
		// A node that was cut off while the message waited for its place may have lost it to another one.
		return time.Now().Before(p.until)
	}
	p.routing = true
	p.delivery.Body = nil
	p.feed.claiming.RLock()
	defer p.feed.claiming.RUnlock()
	return p.settle(engine.Settle{Op: engine.Route})
}

// hold takes a body's size from the budget. Where it does not fit, the message goes routing only, which holds
// nothing: an endpoint that is slow to take bodies costs no other endpoint its own.
func (p *push) hold(size int64) bool {
	if size <= bodyFree {
		return true
	}
	if p.feed.http.bytes.Add(size) > p.d.share {
		p.feed.http.bytes.Add(-size)
		return false
	}
	if !p.d.bodies.TryAcquire(size) {
		p.feed.http.bytes.Add(-size)
		return false
	}
	p.held = size
	return true
}

func (p *push) letGo() {
	if p.held > 0 {
		p.feed.http.bytes.Add(-p.held)
		p.d.bodies.Release(p.held)
	}
}

// send makes the request.
func (p *push) send() answer {
	d, sub := p.d, p.feed.sub
	if p.feed.http.err != nil {
		return answer{verdict: overloaded, kind: "blocked", unreachable: true, reason: p.feed.http.err.Error()}
	}
	ctx, cancel := context.WithTimeout(d.life, time.Duration(sub.Timeout)*time.Second)
	defer cancel()
	sealer := d.sealer.Load()
	now := time.Now()
	e := event{sub: sub, url: p.feed.http.url, topic: p.topic, region: d.region, agent: d.agent, id: sealer.MessageID(p.delivery.ID), delivery: &p.delivery, until: p.until, now: now}
	if p.routing {
		// The lease is for this node alone, to know that nobody else pushes the message meanwhile.
		stop := p.keep(ctx)
		defer stop()
	} else {
		e.receipt = sealer.Receipt(p.delivery.Receipt)
	}
	req, err := e.request(ctx)
	if err != nil {
		return judgeError(err)
	}
	defer time.AfterFunc(e.until.Sub(now)-renewed, func() { p.watch(ctx) }).Stop()
	p.feed.http.begun.Store(p, now)
	defer p.feed.http.begun.Delete(p)
	d.metrics.inflight.Inc()
	defer d.metrics.inflight.Dec()
	res, err := p.feed.http.do(req, p.inHand)
	a := judge(res, err, now)
	d.metrics.duration.Observe(time.Since(now).Seconds())
	return a
}

// renewed is how long before its end a lease is looked at. Who wants it longer has made it so by then, and a message that is settled can still
// be told from one that was left.
const renewed = time.Second

// watch gives the place of a request to others once nobody has its message in hand: the lease is all but over, and no handler has made it
// longer, or none has asked for a message that does not travel. The request goes on, as its answer is waited for whatever the lease does.
func (p *push) watch(ctx context.Context) {
	for {
		a, err := p.grant(0)
		left := p.lease() / 3 // until the next look, if this one told nothing
		if err == nil {
			if a.Story == nil {
				if end := p.delivery.ExpiresAt; end > p.begun.UnixMilli() && end <= time.Now().UnixMilli() {
					break // nobody can hold on to it any more
				}
				p.ticket.inHand() // settled
				return
			}
			l := a.Story.Groups[0]
			left = time.Duration(l.LeasedUntil-a.Story.VisibleAt)*time.Millisecond - renewed
			if left <= 0 || l.Count != p.delivery.Count || p.routing && a.Next == p.delivery.Receipt.Epoch {
				break
			}
			if left > inHandSlack {
				p.ticket.inHand()
			}
		}
		if waitUntil(ctx, nil, time.Now().Add(left)) != nil {
			return
		}
	}
	p.leaveLane()
	if p.ticket.stall("no response, and no handler has extended the lease") {
		p.d.log.Warn("a push has stalled: no response, and no handler has extended the lease", "subscription", p.feed.sub.ID,
			"message", p.d.sealer.Load().MessageID(p.delivery.ID), "waited", time.Since(p.begun).Round(time.Second))
	}
}

// keep holds the lease of a routing-only push until it is stopped, or was taken over.
func (p *push) keep(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for waitUntil(ctx, nil, time.Now().Add(p.lease()/3)) == nil {
			if !p.extend() {
				return
			}
		}
	}()
	return func() { cancel(); <-done }
}

// extend makes the push's own lease longer, and reports whether it was still its own. Where the outcome is not known it
// may be: it shows the next time.
func (p *push) extend() bool {
	until := time.Now().Add(p.lease())
	code, err := p.d.change(p.topic, p.feed.sub, p.delivery.Receipt, engine.Settle{Op: engine.Extend, Visibility: p.lease()})
	if err == nil && code == errs.OK {
		p.until = until
	}
	// A lease that cannot be made longer than its message lives is still this one's.
	return err != nil || code == errs.OK || code == errs.ExtendPastExpiry
}

// settle changes the push's own lease, and reports whether it was still its own.
func (p *push) settle(s engine.Settle) bool {
	return p.d.settle(p.topic, p.feed.sub, p.delivery.Receipt, s)
}

func (d *Dispatcher) settle(topic string, sub *Subscription, receipt engine.Receipt, s engine.Settle) bool {
	code, err := d.change(topic, sub, receipt, s)
	return err == nil && code == errs.OK
}

// change has a lease changed. An error means that the outcome is not known.
func (d *Dispatcher) change(topic string, sub *Subscription, receipt engine.Receipt, s engine.Settle) (errs.Code, error) {
	s.Topic, s.Group, s.Deployment, s.Receipts = topic, sub.Group, sub.Deployment, []engine.Receipt{receipt}
	// Not the dispatcher's life: what is left to say is said while the node stops, too.
	ctx, cancel := context.WithTimeout(context.Background(), laneTimeout)
	defer cancel()
	r, err := d.backend.Propose(ctx, raft.Proposal{Command: s.AppendTo(nil)})
	if err != nil {
		d.log.Debug("a lease could not be changed and runs out instead", "subscription", sub.ID, "error", err)
		return errs.OK, err
	}
	if r.Code == errs.OK && len(r.Codes) > 0 {
		return r.Codes[0], nil
	}
	return r.Code, nil
}

// release makes a message deliverable again after a delay, if the lease is still the one of this delivery, and reports
// whether it was.
func (d *Dispatcher) release(topic string, sub *Subscription, receipt engine.Receipt, delay time.Duration, reason string) bool {
	if len(reason) > limits.ReasonBytesMax {
		reason = reason[:limits.ReasonBytesMax]
	}
	return d.settle(topic, sub, receipt, engine.Settle{Op: engine.Release, Visibility: delay, Reason: reason})
}
