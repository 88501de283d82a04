package push

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

const (
	// laneWait is how long one receive is parked.
	laneWait = time.Minute
	// laneTimeout bounds what is done beside waiting: a receive that does not wait, a settle.
	laneTimeout = 30 * time.Second
	// laneRetry is how long a lane rests after an error; the pause doubles up to laneRetryMax.
	laneRetry    = 100 * time.Millisecond
	laneRetryMax = 5 * time.Second
	// laneMax bounds the messages of one receive. They come without their contents.
	laneMax = 256
	// probeRest is how long a lane that had no message to probe with lets others try.
	probeRest = time.Second
)

// A lane brings the messages of one topic to one subscription. It asks for messages and starts their requests; it
// waits for none of them.
type lane struct {
	d        *Dispatcher
	feed     *feed
	topic    string
	settings atomic.Pointer[groupSettings]
	// begun is set once it is known to have waited for messages.
	begun  atomic.Bool
	ctx    context.Context
	cancel context.CancelFunc
	// underway counts the pushes that something is expected of; ended tells that there is one less.
	underway atomic.Int64
	ended    chan struct{}
	// configured is set once the group has the subscription's settings.
	configured atomic.Bool

	// Owned by canaries.run. Messages from offset canarySeen on are new arrivals; canaryAt is the lane's last turn.
	canarySeen uint64
	canaryAt   time.Time

	// Of run alone. group is the incarnation of the group that messages last came of. found tells that the last receive brought any.
	ensured *groupSettings
	group   uint64
	found   bool
	want    int
	resting time.Time
	pause   time.Duration
	// overrides is set once the lane has seen feature level 4.
	overrides bool
}

// run asks for messages until the lane is cancelled.
func (l *lane) run() {
	l.want = 1
	for l.ctx.Err() == nil {
		err := l.step()
		if err == nil {
			l.pause = 0
			continue
		}
		if l.ctx.Err() != nil {
			return
		}
		l.pause = min(max(2*l.pause, laneRetry), laneRetryMax)
		wait := l.pause
		if e, ok := errors.AsType[*errs.Error](err); ok {
			wait = max(wait, min(e.RetryAfter, laneRetryMax))
		}
		if l.pause >= laneRetryMax {
			l.d.log.Warn("cannot receive messages to push", "subscription", l.feed.sub.ID, "error", err)
		}
		if waitUntil(l.ctx, nil, time.Now().Add(wait)) != nil {
			return
		}
	}
}

// step makes one receive and starts the requests for what it was given.
func (l *lane) step() error {
	if !l.found && !l.exists() {
		_ = waitUntil(l.ctx, nil, time.Now().Add(laneRetry)) // the lane ends with its topic, unless that has come again
		return nil
	}
	if err := l.ensure(); err != nil {
		return err
	}
	l.configured.Store(true)
	t, err := l.feed.ep.await(l.ctx, l.resting)
	if err != nil {
		return err
	}
	if t.probe {
		l.feed.claiming.RLock()
		defer l.feed.claiming.RUnlock()
	}
	room := l.room()
	switch {
	case room > 0:
	case t.probe:
		l.rest()
		return nil
	default:
		select {
		case <-l.ended:
		case <-t.broken.Done(): // what is under way may be waiting for somebody to probe
		case <-l.ctx.Done():
		}
		return nil
	}
	size := l.feed.sub.perRequest()
	if t.probe {
		size = 1
	}
	// want and asked count requests.
	want := min(l.want, (room+size-1)/size)
	asked := min(want, t.places)
	reply, err := l.receive(t, min(asked*size, room))
	granted, ds := time.Now(), reply.Deliveries
	if l.found = len(ds) > 0; l.found {
		if l.group != ds[0].Receipt.Group {
			// The group may have been deleted since it was set, or its topic, and somebody else's receive has made it anew.
			l.ensured = nil
			_ = l.ensure() // or the next step does
		}
		l.group = ds[0].Receipt.Group
	}
	if t.probe {
		if len(ds) == 0 {
			l.rest()
			return err
		}
		// Its place is taken before anything else may look at the breaker.
		l.start(ds[0], reply.Bare, l.feed.ep.enter(true), granted)
		return nil
	}
	if err != nil {
		return err
	}
	// Many messages at a time only where there are many: what is asked for while nothing is there should not take more
	// than a place or two from other topics of the subscription. Where there are, a receive that took too few would hold
	// up the rest, since the next one begins when it has ended.
	switch requests := (len(ds) + size - 1) / size; {
	case requests < asked:
		l.want = max(2*requests, 1)
	case asked < want:
		l.feed.ep.pressed()
	default:
		l.want = min(4*l.want, laneMax)
	}
	if l.feed.sub.BatchSize > 0 {
		l.startBatches(ds, reply.Bare, granted)
		return nil
	}
	for i := range ds {
		l.start(ds[i], reply.Bare, l.feed.ep.enter(false), granted)
	}
	return nil
}

// rest leaves probing to other lanes for a while.
func (l *lane) rest() {
	l.resting = time.Now().Add(probeRest)
	l.feed.ep.unprobed()
}

// room is how many more messages the lane may ask for. A bound that is the group's as well is held by the engine; that of a group with several
// deployments is as wide as they need together.
func (l *lane) room() int {
	most := l.feed.sub.MaxConcurrency
	if most == 0 || most == int64(l.settings.Load().asked.MaxConcurrency) {
		return laneMax - laneMax%l.feed.sub.perRequest()
	}
	return int(most - l.underway.Load())
}

// count adds a push to those under way, or takes one away.
func (l *lane) count(n int64) {
	if l.underway.Add(n); n < 0 {
		select {
		case l.ended <- struct{}{}:
		default:
		}
	}
}

// exists reports whether there is a topic to receive from. A subscription to a topic by its name makes it; one to a prefix takes
// those that are there, and setting its group would bring one back that was deleted.
func (l *lane) exists() bool {
	if !strings.HasSuffix(l.feed.sub.Topic, "*") {
		return true
	}
	ctx, cancel := context.WithTimeout(l.ctx, laneTimeout)
	defer cancel()
	a, err := l.d.backend.Query(ctx, engine.Query{Kind: engine.QueryTopic, Topic: l.topic, Max: 1})
	return errs.CodeOf(err) != errs.TopicNotFound && (err != nil || len(a.Topics) > 0)
}

// ensure sees to it that the group is set as its subscriptions ask for.
func (l *lane) ensure() error {
	if !l.overrides && hasOverrides(l.d.backend) {
		l.overrides, l.ensured = true, nil
	}
	s := l.settings.Load()
	if l.ensured != nil && l.ensured.equal(s) {
		return nil
	}
	ctx, cancel := context.WithTimeout(l.ctx, laneTimeout)
	defer cancel()
	c := groupChange{groupKey: groupKey{l.topic, l.feed.sub.Group}, before: s, after: s, revision: s.revision}
	var err error
	if l.overrides {
		err = c.ensure(ctx, l.d.backend)
	} else {
		err = c.ensureMerged(ctx, l.d.backend)
	}
	if err == nil {
		l.ensured = s
	}
	return err
}

// receive asks for messages; parked, unless it is to find a message to probe with.
func (l *lane) receive(t turn, most int) (raft.Reply, error) {
	s := l.feed.sub
	r := engine.Receive{Topic: l.topic, Group: s.Group, Max: most, Visibility: time.Duration(s.Lease) * time.Second, Deployment: s.Deployment,
		MaxConcurrency: l.settings.Load().asked.MaxConcurrency, Existing: true, By: s.ID}
	p := raft.Proposal{Bare: true}
	timeout := laneTimeout
	if !t.probe {
		p.Wait = laneWait
		timeout += laneWait
		// The end of the lane, or of its turn, ends the wait and not the receive: what it is given in that moment is a delivery.
		wait, end := context.WithCancel(l.ctx)
		defer end()
		defer context.AfterFunc(t.broken, end)()
		p.Stop = wait.Done()
	}
	p.Command = r.AppendTo(nil)
	ctx, cancel := context.WithTimeout(l.d.life, timeout)
	defer cancel()
	reply, err := l.d.backend.Propose(ctx, p)
	if err != nil {
		return reply, err
	}
	switch reply.Code {
	case errs.OK, errs.ConcurrencyLimit, errs.UnsettledLimit:
		return reply, nil // a group that is at its bound has handlers at work
	case errs.TopicNotFound, errs.GroupNotFound:
		l.ensured = nil // deleted since
	}
	e := errs.Of(reply.Code)
	e.RetryAfter = reply.RetryAfter
	return reply, e
}

// start begins the push of one message. From here on it is attempted, whatever becomes of the lane. The caller takes the
// ticket, because what the lane asks for next depends on it.
func (l *lane) start(delivery engine.Delivery, bare bool, t *ticket, granted time.Time) {
	if l.feed.sub.BatchSize > 0 {
		l.startBatch([]engine.Delivery{delivery}, bare, t, granted)
		return
	}
	l.d.pushes.Add(1)
	l.d.underway.Add(1)
	l.count(1)
	t.offer(l, &delivery)
	p := &push{d: l.d, feed: l.feed, topic: l.topic, lane: l, delivery: delivery, bare: bare, ticket: t, begun: granted}
	p.until = p.begun.Add(p.lease())
	go func() {
		defer l.d.pushes.Done()
		p.run()
		p.leaveLane()
		if l.d.underway.Add(-1) == 0 {
			l.d.rests.Add(1)
		}
	}()
}
