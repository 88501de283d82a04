package push

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft"
)

const (
	// pollWait is the duration of one long poll.
	pollWait = time.Minute
	// commandTimeout is the timeout for a command or query, not counting a long poll's wait.
	commandTimeout = 30 * time.Second
	// workerRetry is the first back-off after an error. It doubles up to workerRetryMax.
	workerRetry    = 100 * time.Millisecond
	workerRetryMax = 5 * time.Second
	// receiveMax limits the messages of one receive, which returns them without payloads.
	receiveMax = 256
	// probeRest is how long a worker that found no message to send as the circuit breaker's probe leaves probing to other workers.
	probeRest = time.Second
)

// A topicWorker is the receive loop for one subscription and topic. It starts a request for each message, without waiting for the response.
type topicWorker struct {
	d        *Dispatcher
	runner   *runner
	topic    string
	settings atomic.Pointer[groupSettings]
	// resolved caches the result of resolve.
	resolved atomic.Pointer[resolution]
	// begun is set once the worker is known to have started a long poll.
	begun  atomic.Bool
	ctx    context.Context
	cancel context.CancelFunc
	// underway counts the worker's pushes that have neither ended nor stalled. ended is signalled when it drops.
	underway atomic.Int64
	ended    chan struct{}
	// configured is set once the group has the subscription's settings.
	configured atomic.Bool

	// canarySeen is the offset from which the topic's messages count as newly arrived when a test push (canary) is chosen. Only the
	// goroutine that sends test pushes uses it.
	canarySeen uint64
	// canaryAt is the time of the topic's last test push. Only the goroutine that sends test pushes uses it.
	canaryAt time.Time

	// ensured holds the settings that the worker last stored in its consumer group, or nil if it must store them again. Only the receive
	// loop uses this field and the following ones.
	ensured *groupSettings
	// group is the incarnation number of the consumer group that last delivered messages. It changes if the group is recreated.
	group uint64
	// found is set if the last receive returned any messages.
	found bool
	// want is how many push requests the next receive should fetch messages for.
	want int
	// resting is the time until which the worker leaves the circuit breaker's probe to other workers.
	resting time.Time
	// pause is the current backoff after an error.
	pause time.Duration
}

// run receives messages until the worker is cancelled.
func (l *topicWorker) run() {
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
		l.pause = min(max(2*l.pause, workerRetry), workerRetryMax)
		wait := l.pause
		if e, ok := errors.AsType[*errs.Error](err); ok {
			wait = max(wait, min(e.RetryAfter, workerRetryMax))
		}
		if l.pause >= workerRetryMax {
			l.d.log.Warn("cannot receive messages to push", "subscription", l.runner.sub.ID, "error", err)
		}
		if waitUntil(l.ctx, nil, time.Now().Add(wait)) != nil {
			return
		}
	}
}

// step makes one receive and starts the requests for its messages.
func (l *topicWorker) step() error {
	if exists, err := l.prepare(); err != nil {
		return err
	} else if !exists {
		_ = waitUntil(l.ctx, nil, time.Now().Add(workerRetry)) // the topic was deleted: wait until the dispatcher stops this worker or the topic is created again
		return nil
	}
	l.configured.Store(true)
	t, err := l.runner.ep.await(l.ctx, l.resting)
	if err != nil {
		return err
	}
	if t.probe {
		l.runner.claiming.RLock()
		defer l.runner.claiming.RUnlock()
	}
	room := l.room()
	switch {
	case room > 0:
	case t.probe:
		l.yieldProbe()
		return nil
	default:
		select {
		case <-l.ended:
		// Stop waiting, because the circuit breaker may have opened. This worker's queued pushes then wait for a probe, which the worker's
		// next iteration sends.
		case <-t.interrupted.Done():
		case <-l.ctx.Done():
		}
		return nil
	}
	size := l.runner.sub.perRequest()
	if t.probe {
		size = 1
	}
	if t.ahead {
		l.want = receiveMax // the engine decides how many
	}
	// want and asked count HTTP requests, not messages; each request carries up to size messages.
	want := min(l.want, (room+size-1)/size)
	asked := min(want, t.slots)
	reply, err := l.receive(t, min(asked*size, room))
	granted, ds := time.Now(), reply.Deliveries
	pause.Point("push: received")
	l.found = len(ds) > 0
	if l.found {
		if l.group != ds[0].Receipt.Group {
			// Apply the subscription's settings again: the group or its topic may have been deleted, and recreated without them by another
			// receive.
			l.ensured = nil
		}
		if l.ensured == nil {
			_ = l.ensure() // on failure, the next iteration retries
		}
		l.group = ds[0].Receipt.Group
	}
	if t.probe {
		if len(ds) == 0 {
			l.yieldProbe()
			return err
		}
		// Start the circuit breaker's probe request now, before another goroutine can act on the breaker's state.
		l.start(ds[0], reply.Bare, l.runner.ep.enter(true), granted)
		return nil
	}
	if err != nil {
		return err
	}
	// Adapt the size of the next receive to the backlog. An idle topic asks for one or two messages, so that it leaves the subscription's
	// concurrency limit to its other topics. A busy topic asks for many, because its receives run one at a time.
	switch requests := (len(ds) + size - 1) / size; {
	case requests < asked:
		l.want = max(2*requests, 1)
	case asked < want:
		l.runner.ep.noteBacklog()
	default:
		l.want = min(4*l.want, receiveMax)
	}
	if l.runner.sub.BatchSize > 0 {
		l.startBatches(ds, reply.Bare, granted)
		return nil
	}
	for i := range ds {
		l.start(ds[i], reply.Bare, l.runner.ep.enter(false), granted)
	}
	return nil
}

// yieldProbe lets other topics' workers send the circuit breaker's probe for a while.
func (l *topicWorker) yieldProbe() {
	l.resting = time.Now().Add(probeRest)
	l.runner.ep.cancelProbe()
}

// room returns how many more messages the worker may receive under the subscription's maxConcurrency. If that equals the group's limit, the
// engine enforces it. A group shared by several deployments has the sum of their limits, so each worker must enforce its own.
func (l *topicWorker) room() int {
	e := l.resolve()
	if e.MaxConcurrency == 0 || e.MaxConcurrency == e.GroupConcurrency {
		return receiveMax - receiveMax%l.runner.sub.perRequest()
	}
	return e.MaxConcurrency - int(l.underway.Load())
}

// A resolution is a subscription's effective settings, and the group that they were derived from.
type resolution struct {
	settings.Effective
	group *proto.GroupInfo
}

// resolve returns the settings in force for the worker's messages, and applies them to the endpoint.
// It reads the group each time, because its own settings can change without the subscription.
func (l *topicWorker) resolve() *settings.Effective {
	limit, _ := query.With(l.d.backend.StaleQuery, l.limitQuery())
	g := limit.Group
	r := l.resolved.Load()
	if r == nil || g != nil && !reflect.DeepEqual(g, r.group) {
		r = &resolution{l.runner.sub.effectiveIn(g), g}
		if r.MaxDeliveries > 1 { // see endpoint.bound
			r.Park = settings.Choose(settings.Parks(feature.RulesOf(l.d.backend.Status().Level), r.Park))
		}
		l.resolved.Store(r)
	}
	l.runner.ep.bound(l.runner.sub, r.Effective)
	return &r.Effective
}

func (l *topicWorker) count(n int64) {
	l.underway.Add(n)
	if n < 0 {
		syncutil.Signal(l.ended)
	}
}

// exists reports whether the worker's topic exists. A subscription by exact name creates its topic, so it always does. A prefix subscription
// must check, because configuring the group would recreate a deleted topic.
func (l *topicWorker) exists() bool {
	if !strings.HasSuffix(l.runner.sub.Topic, "*") {
		return true
	}
	ctx, cancel := context.WithTimeout(l.ctx, commandTimeout)
	defer cancel()
	_, err := query.Read(ctx, l.d.backend, query.Topic{Name: l.topic})
	return errs.CodeOf(err) != errs.TopicNotFound
}

// startingMax bounds the workers that configure their groups at once. A new leader starts one for every subscribed topic, and
// their queries together would keep it from its heartbeats.
const startingMax = 64

// prepare configures the worker's group, if its topic exists.
func (l *topicWorker) prepare() (exists bool, err error) {
	if l.ensured == nil || !l.ensured.equal(l.settings.Load()) {
		if err := l.d.starting.Acquire(l.ctx, 1); err != nil {
			return false, err
		}
		defer l.d.starting.Release(1)
	}
	if !l.found && !l.exists() {
		return false, nil
	}
	return true, l.ensure()
}

// ensure gives the group the settings that its subscriptions request.
func (l *topicWorker) ensure() error {
	s := l.settings.Load()
	if l.ensured != nil && l.ensured.equal(s) {
		return nil
	}
	ctx, cancel := context.WithTimeout(l.ctx, commandTimeout)
	defer cancel()
	c := groupChange{groupKey: groupKey{l.topic, l.runner.sub.Group}, before: s, after: s, revision: s.revision}
	err := c.ensure(ctx, l.d)
	if err == nil {
		l.ensured = s
	}
	return err
}

// receive leases up to most messages. It long-polls unless it is looking for a message to probe with.
func (l *topicWorker) receive(t permit, most int) (raft.Reply, error) {
	s := l.runner.sub
	r := proto.Receive{Topic: l.topic, Group: s.Group, Max: most, Visibility: time.Duration(s.Lease) * time.Second, Deployment: s.Deployment,
		MaxConcurrency: l.settings.Load().asked.MaxConcurrency, Existing: true, By: s.ID}
	p := raft.Proposal{Bare: true}
	timeout := commandTimeout
	if !t.probe {
		p.Wait = pollWait
		timeout += pollWait
		// Stopping the worker or opening the circuit breaker only ends the long poll's wait and does not cancel the receive, because any
		// message that it has leased counts as delivered.
		wait, end := context.WithCancel(l.ctx)
		defer end()
		defer context.AfterFunc(t.interrupted, end)()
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
		return reply, nil // a group at its concurrency limit is not an error: its handlers are just busy
	case errs.TopicNotFound, errs.GroupNotFound:
		l.ensured = nil // the group was deleted, so configure it again
	}
	e := errs.Of(reply.Code)
	e.RetryAfter = reply.RetryAfter
	return reply, e
}

// start starts the push of one message, which continues even if the worker stops. The caller reserves its concurrency slot, because the
// size of its next receive depends on the free slots.
func (l *topicWorker) start(delivery proto.Delivery, bare bool, t *ticket, granted time.Time) {
	if l.runner.sub.BatchSize > 0 {
		l.startBatch([]proto.Delivery{delivery}, bare, t, granted)
		return
	}
	l.count(1)
	t.offer(l, &delivery)
	p := &push{d: l.d, runner: l.runner, topic: l.topic, worker: l, delivery: delivery, bare: bare, ticket: t, begun: granted}
	p.until = p.begun.Add(p.lease())
	l.d.goPush(func() {
		p.run()
		p.leaveWorker()
	})
}

// goPush runs a single or batched push on its own goroutine, which Drain waits for.
func (d *Dispatcher) goPush(run func()) {
	d.underway.Add(1)
	d.pushes.Go(func() {
		run()
		if d.underway.Add(-1) == 0 {
			d.idleCount.Add(1)
		}
	})
}
