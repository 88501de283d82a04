package admin

import (
	"context"
	"net/http"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

const (
	// advanceMax bounds one advance of the virtual clock.
	advanceMax = 10 * 366 * 24 * time.Hour
	// advanceStepsMax bounds how often the clock stops on its way: what is due closer together comes at once.
	advanceStepsMax = 10_000
	// advanceTimeout bounds how long an advance takes; what is left then passes at once.
	advanceTimeout = time.Minute
	// waitDefault is how long the clock stands for consumers that have something to do, waitMax the longest choice.
	waitDefault = 2
	waitMax     = 60
	// idleWaitDivisor is the part of that for which it stands for messages that could be taken: whoever waits takes them with the
	// next entry, and whoever is between two receives soon.
	idleWaitDivisor = 8
	// clockPoll is the pause between two looks.
	clockPoll = 2 * time.Millisecond
)

// clock serves /v1/clock.
type clock struct {
	virtual bool
	busy    []func(context.Context) bool
}

// advanceClock answers POST /v1/clock/advance {"seconds","waitSeconds"}.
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
	w := clockWalk{x: x, extensions: c.busy, left: time.Duration(a.Seconds) * time.Second, wait: time.Duration(wait) * time.Second, deadline: time.Now().Add(advanceTimeout),
		groups: make(map[engine.GroupRef]*progress)}
	w.stepMin = w.left / advanceStepsMax
	if e := w.run(); e != nil {
		return nil, e
	}
	return a, nil
}

// clockWalk moves the virtual clock from one time at which something is due to the next, so that what happens in between
// happens in its order: a message that is visible for an hour of the day that passes is given to whoever waits for it, and
// a delivery that fails is tried again as often as it would be. It stops only for consumers that wait for messages, pushes
// among them; without any, all the time passes at once.
type clockWalk struct {
	x          *request.Context
	extensions []func(context.Context) bool
	// left is what has still to pass, least the shortest step.
	left, stepMin time.Duration
	moved         bool
	// wait is how long the clock stands for a handler, until when it stands at all.
	wait     time.Duration
	deadline time.Time
	// startTime is the cluster's time at the beginning.
	startTime string
	groups    map[engine.GroupRef]*progress
	pushes    progress
}

// progress is what the clock knows of those it stands for.
type progress struct {
	// since is when they were last seen to do something, at this stop; done is what they had done by then.
	since time.Time
	done  uint64
	// hung: they had something in hand for too long, and are not waited for again. absent: nobody took what was there.
	hung, absent bool
}

func (w *clockWalk) run() *errs.Error {
	if _, e := w.queryDue(); e != nil {
		return e
	}
	for {
		// Asked before the engine is: who has begun to wait by then is seen there.
		pushing := w.wait > 0 && !w.moved && w.pushing()
		due, e := w.queryDue()
		switch {
		case e != nil:
			return e
		case due.Next == 1: // delayed messages become visible with an entry
			if e := w.propose(&engine.Tick{}); e != nil {
				return e
			}
			continue
		case w.busy(&due, pushing):
			if !w.x.Sleep(clockPoll) {
				return errs.Of(errs.RequestTimeout)
			}
			continue
		case w.moved && w.left == 0:
			return nil
		}
		step := w.left
		if due.Next > 0 && time.Now().Before(w.deadline) {
			step = min(step, max(time.Duration(due.Next-1)*time.Millisecond, w.stepMin))
		}
		if e := w.propose(&engine.Advance{By: step}); e != nil {
			return e
		}
		w.left -= step
		w.moved = true
		for _, a := range w.groups {
			a.since = time.Time{}
		}
	}
}

func (w *clockWalk) propose(c engine.Command) *errs.Error {
	_, e := w.x.Propose(raft.Proposal{Command: c.AppendTo(nil)})
	return e
}

func (w *clockWalk) queryDue() (engine.Answer, *errs.Error) {
	ctx, cancel := w.x.CommandContext()
	defer cancel()
	due, e := w.x.Query(ctx, engine.Query{Kind: engine.QueryDue, After: w.startTime})
	if w.startTime == "" {
		w.startTime = due.Last
	}
	return due, e
}

// busy reports whether the clock is to stand still for consumers.
func (w *clockWalk) busy(due *engine.Answer, pushing bool) (busy bool) {
	now := time.Now()
	if w.wait == 0 || now.After(w.deadline) {
		return false
	}
	for i := range due.Groups {
		g := &due.Groups[i]
		ref := engine.GroupRef{Topic: g.Topic, Group: g.Name}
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
	// What is leased from here on, the engine tells. What was long before may be a push under way, or a lease that is to run out.
	return busy || pushing && w.pushes.waited(now) < w.wait
}

// waited is for how long nothing was seen to happen.
func (a *progress) waited(now time.Time) time.Duration {
	if a.since.IsZero() {
		a.since = now
	}
	return now.Sub(a.since)
}

// pushing reports whether an extension is in the middle of something that the virtual clock waits for.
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
