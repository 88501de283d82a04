package admin

import (
	"context"
	"net/http"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

const (
	// advanceMax bounds one advance of the virtual clock.
	advanceMax = 10 * 366 * 24 * time.Hour
	// advanceStepsMax limits the steps of one virtual clock advance. Events that are closer together than one step happen at once.
	advanceStepsMax = 10_000
	// advanceTimeout limits the real time of an advance. After it, the remaining virtual time passes in one step.
	advanceTimeout = time.Minute
	// waitDefault and waitMax are the default and maximum of waitSeconds: how long the clock waits for a consumer that holds a
	// message.
	waitDefault = 2
	waitMax     = 60
	// idleWaitDivisor divides the time that the virtual clock waits for consumers when messages are ready but not leased. A short wait is
	// enough: a long poll gets them with the next log entry, and any other active consumer with its next receive.
	idleWaitDivisor = 8
	// clockPoll is how often an advance of the virtual clock checks whether consumers have made progress.
	clockPoll = 2 * time.Millisecond
)

type clock struct {
	virtual bool
	busy    []func(context.Context) bool
	due     []func(context.Context) (time.Duration, bool)
}

// showCluster handles GET /v1/cluster.
func (c clock) showCluster(x *request.Context) (any, *errs.Error) {
	status := clusterStatus(x)
	if dated, ok := x.Backend.(interface{ WallTime() time.Time }); ok && c.virtual {
		status.VirtualTime = dated.WallTime().UTC()
	}
	return status, nil
}

// advanceClock handles POST /v1/clock/advance {"seconds","waitSeconds"}.
func (c clock) advanceClock(x *request.Context) (any, *errs.Error) {
	if !c.virtual {
		return nil, errs.New(errs.NotFound, "advancing the clock needs --virtual-clock")
	}
	var a wire.Advance
	if e := x.ReadJSON(&a); e != nil {
		return nil, e
	}
	if a.Seconds < 0 || a.Seconds > int64(advanceMax/time.Second) {
		return nil, errs.New(errs.InvalidBody, "seconds must be from 0 to %d", int64(advanceMax/time.Second))
	}
	wait := int64(waitDefault)
	if a.WaitSeconds != nil {
		wait = *a.WaitSeconds
	}
	if wait < 0 || wait > waitMax {
		return nil, errs.New(errs.InvalidBody, "waitSeconds must be from 0 to %d", waitMax)
	}
	_ = http.NewResponseController(x.W).SetWriteDeadline(time.Time{})
	w := clockWalk{x: x, extensions: c.busy, timers: c.due, left: time.Duration(a.Seconds) * time.Second, wait: time.Duration(wait) * time.Second, deadline: time.Now().Add(advanceTimeout),
		groups: make(map[proto.GroupRef]*progress)}
	w.stepMin = w.left / advanceStepsMax
	if e := w.run(); e != nil {
		return nil, e
	}
	return a, nil
}

// clockWalk advances the virtual clock from one due time to the next, so that events happen in order. For example, a message that is
// visible for only an hour of a skipped day is still delivered, and a failing delivery is retried as often as in real time. It stops
// only for schedules and for consumers that are waiting for messages, including push subscriptions. Without any, it advances in one step.
type clockWalk struct {
	x          *request.Context
	extensions []func(context.Context) bool
	timers     []func(context.Context) (time.Duration, bool)
	// left is the virtual time still to advance, and stepMin the smallest step.
	left, stepMin time.Duration
	moved         bool
	// wait is how long to wait for a consumer's progress. After deadline, the clock no longer waits.
	wait     time.Duration
	deadline time.Time
	// startTime is the cluster time at which this advance of the virtual clock began.
	startTime string
	groups    map[proto.GroupRef]*progress
	pushes    progress
}

// progress tracks the consumers of one group, or the push deliveries, while the virtual clock waits for them.
type progress struct {
	// since is when consumers last made progress during the virtual clock's current step. done is the number of deliveries and
	// acknowledgements at that time.
	since time.Time
	done  uint64
	// hung is set once a consumer has held a lease for too long; the virtual clock then stops waiting for leases. absent is set if no
	// consumer took the ready messages.
	hung, absent bool
}

func (w *clockWalk) run() *errs.Error {
	if _, e := w.queryDue(); e != nil {
		return e
	}
	for {
		timer := w.runTimers()
		// Ask whether pushes are in progress before querying the engine, so that a push worker that has just gone idle shows in the query
		// as a waiting consumer.
		pushing := w.wait > 0 && !w.moved && w.pushing()
		due, e := w.queryDue()
		switch {
		case e != nil:
			return e
		// A delayed message is due now. It becomes visible only when a log entry is applied, so propose an empty one.
		case due.Timer && due.WaitMillis == 0:
			if e := w.propose(&proto.Tick{}); e != nil {
				return e
			}
			continue
		case w.busy(&due, pushing), timer <= 0 && time.Now().Before(w.deadline):
			if !w.x.Sleep(clockPoll) {
				return errs.Of(errs.RequestTimeout)
			}
			continue
		case w.moved && w.left == 0:
			return nil
		}
		step := w.left
		if due.Timer {
			timer = min(timer, time.Duration(due.WaitMillis)*time.Millisecond)
		}
		if time.Now().Before(w.deadline) {
			step = min(step, max(timer, w.stepMin))
		}
		if due.Firm { // many messages are about to become dead letters
			step = min(step, time.Duration(due.WaitMillis)*time.Millisecond)
		}
		if e := w.propose(&proto.Advance{By: step}); e != nil {
			return e
		}
		w.left -= step
		w.moved = true
		for _, a := range w.groups {
			a.since = time.Time{}
		}
	}
}

func (w *clockWalk) propose(c proto.Command) *errs.Error {
	_, e := w.x.Propose(raft.Proposal{Command: c.AppendTo(nil)})
	return e
}

func (w *clockWalk) queryDue() (query.NextDue, *errs.Error) {
	ctx, cancel := w.x.CommandContext()
	defer cancel()
	due, e := w.x.Query(ctx, query.Due{Since: w.startTime, StepMin: w.stepMin})
	if w.startTime == "" {
		w.startTime = due.Since
	}
	return due, e
}

// busy reports whether the virtual clock must wait for consumers before it advances further.
func (w *clockWalk) busy(due *query.NextDue, pushing bool) (busy bool) {
	now := time.Now()
	if w.wait == 0 || now.After(w.deadline) {
		return false
	}
	for i := range due.Groups {
		g := &due.Groups[i]
		ref := proto.GroupRef{Topic: g.Topic, Group: g.Name}
		a := w.groups[ref]
		if a == nil {
			a = new(progress)
			w.groups[ref] = a
		}
		done := g.Delivered + g.Acknowledged
		if done != a.done {
			a.since, a.absent = time.Time{}, false
		}
		a.done = done
		waited := a.waited(now)
		if g.Inflight > 0 {
			a.hung = a.hung || waited >= w.wait
			busy = busy || !a.hung
		} else {
			a.absent = a.absent || waited >= w.wait/idleWaitDivisor
			busy = busy || !a.absent
		}
	}
	// The engine's query reports only recent leases. An older lease may belong to a running push, or may be meant to expire. So before its
	// first step, the virtual clock also waits for running pushes, for a limited time.
	return busy || pushing && w.pushes.waited(now) < w.wait
}

// waited returns the time since consumers last made progress, or since the first call if they have made none.
func (a *progress) waited(now time.Time) time.Duration {
	if a.since.IsZero() {
		a.since = now
	}
	return now.Sub(a.since)
}

// runTimers runs the extensions' work that is due, and returns the time until the next, at most advanceMax.
func (w *clockWalk) runTimers() time.Duration {
	ctx, cancel := w.x.CommandContext()
	defer cancel()
	next := advanceMax
	for _, due := range w.timers {
		if wait, ok := due(ctx); ok {
			next = min(next, wait)
		}
	}
	return next
}

// pushing reports whether an extension has work in progress.
func (w *clockWalk) pushing() bool {
	ctx, cancel := w.x.CommandContext()
	defer cancel()
	for _, busy := range w.extensions {
		if busy(ctx) {
			return true
		}
	}
	return false
}
