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
	// laneWait is the duration of one long poll.
	laneWait = time.Minute
	// laneTimeout is the timeout for a command or query, not counting a long poll's wait.
	laneTimeout = 30 * time.Second
	// laneRetry is the first back-off after an error. It doubles up to laneRetryMax.
	laneRetry    = 100 * time.Millisecond
	laneRetryMax = 5 * time.Second
	// laneMax limits the messages of one receive, which returns them without payloads.
	laneMax = 256
	// probeRest is how long a lane that found no message to probe with leaves probing to other lanes.
	probeRest = time.Second
)

// A lane is the receive loop for one subscription and topic. It starts a request for each message, without waiting for the response.
type lane struct {
	d        *Dispatcher
	feed     *feed
	topic    string
	settings atomic.Pointer[groupSettings]
	// begun is set once the lane is known to have started a long poll.
	begun  atomic.Bool
	ctx    context.Context
	cancel context.CancelFunc
	// underway counts the lane's pushes that have neither ended nor stalled. ended is signalled when it drops.
	underway atomic.Int64
	ended    chan struct{}
	// configured is set once the group has the subscription's settings.
	configured atomic.Bool

	// These belong to canaries.run. Messages from offset canarySeen on are new arrivals, and canaryAt is when the lane last sent a canary.
	canarySeen uint64
	canaryAt   time.Time

	// These belong to run. group is the incarnation of the group that last delivered messages, and found is set if the last receive
	// returned any.
	ensured *groupSettings
	group   uint64
	found   bool
	want    int
	resting time.Time
	pause   time.Duration
	// overrides is set once the lane has seen feature level 4.
	overrides bool
}

// run receives messages until the lane is cancelled.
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

// step makes one receive and starts the requests for its messages.
func (l *lane) step() error {
	if !l.found && !l.exists() {
		_ = waitUntil(l.ctx, nil, time.Now().Add(laneRetry)) // the topic was deleted; wait for reconcile to stop the lane, or for the topic to return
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
		case <-t.broken.Done(): // the lane's pushes may now be waiting for a probe, so go back and send one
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
			// The group or its topic may have been deleted and recreated by another receive, without the subscription's settings.
			l.ensured = nil
			_ = l.ensure() // on failure, the next step retries
		}
		l.group = ds[0].Receipt.Group
	}
	if t.probe {
		if len(ds) == 0 {
			l.rest()
			return err
		}
		// Take the probe's slot now, before anything else can see the breaker's state.
		l.start(ds[0], reply.Bare, l.feed.ep.enter(true), granted)
		return nil
	}
	if err != nil {
		return err
	}
	// Adapt the size of the next receive to the backlog. An idle topic asks for one or two messages, so that it cannot take many slots from
	// the subscription's other topics. A busy one asks for many, because receives run one at a time.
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

// room returns how many more messages the lane may receive under the subscription's maxConcurrency. If that equals the group's limit, the
// engine enforces it. A group shared by several deployments has the sum of their limits, so each lane must enforce its own.
func (l *lane) room() int {
	most := l.feed.sub.MaxConcurrency
	if most == 0 || most == int64(l.settings.Load().asked.MaxConcurrency) {
		return laneMax - laneMax%l.feed.sub.perRequest()
	}
	return int(most - l.underway.Load())
}

// count adds n to the number of running pushes.
func (l *lane) count(n int64) {
	if l.underway.Add(n); n < 0 {
		select {
		case l.ended <- struct{}{}:
		default:
		}
	}
}

// exists reports whether the lane's topic exists. A subscription by exact name creates its topic, so it always does. A prefix subscription
// must check, because configuring the group would recreate a deleted topic.
func (l *lane) exists() bool {
	if !strings.HasSuffix(l.feed.sub.Topic, "*") {
		return true
	}
	ctx, cancel := context.WithTimeout(l.ctx, laneTimeout)
	defer cancel()
	a, err := l.d.backend.Query(ctx, engine.Query{Kind: engine.QueryTopic, Topic: l.topic, Max: 1})
	return errs.CodeOf(err) != errs.TopicNotFound && (err != nil || len(a.Topics) > 0)
}

// ensure gives the group the settings that its subscriptions request.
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

// receive leases up to most messages. It long-polls unless it is looking for a message to probe with.
func (l *lane) receive(t turn, most int) (raft.Reply, error) {
	s := l.feed.sub
	r := engine.Receive{Topic: l.topic, Group: s.Group, Max: most, Visibility: time.Duration(s.Lease) * time.Second, Deployment: s.Deployment,
		MaxConcurrency: l.settings.Load().asked.MaxConcurrency, Existing: true, By: s.ID}
	p := raft.Proposal{Bare: true}
	timeout := laneTimeout
	if !t.probe {
		p.Wait = laneWait
		timeout += laneWait
		// Stopping the lane or opening the breaker ends only the wait. The receive completes, because any message that it has leased counts
		// as delivered.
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
		return reply, nil // at its limit, the group has handlers running, so this is not an error
	case errs.TopicNotFound, errs.GroupNotFound:
		l.ensured = nil // the group was deleted, so configure it again
	}
	e := errs.Of(reply.Code)
	e.RetryAfter = reply.RetryAfter
	return reply, e
}

// start starts the push of one message, which continues even if the lane stops. The caller takes the ticket, because the size of its next
// receive depends on the free slots.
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
