// Package worker is the consumer loop of the Go client and of `tercet receive --worker`. The package test/workers checks its contract.
package worker

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	// ShutdownTimeoutDefault is the usual Worker.ShutdownTimeout. The rest of Kubernetes' 30 s is for the cancelled handlers
	// to end, and for the release of their messages.
	ShutdownTimeoutDefault = 15 * time.Second
	// pollWait is the length of a long poll.
	pollWait = 20 * time.Second
	// pollInterval is the minimum time between two receives that return no messages.
	pollInterval = 250 * time.Millisecond
	// failurePause is how long a worker waits after a failed receive.
	failurePause = time.Second
	// refusalInterval is the time between two reports that the group may not be created.
	refusalInterval = 10 * time.Second
)

// A Worker runs a handler for each message of a group. Its fields have no defaults, and leases and retry delays are in whole seconds.
type Worker struct {
	Client       *api.Client
	Topic, Group string
	// Latest makes a new group skip the stored messages, and Earliest run them even if another group has finished them.
	Latest, Earliest bool
	// Suspects and Groups are shared by the workers of one process.
	Groups      *Groups
	Suspects    *Suspects
	Concurrency int
	// ReceiveAhead lets it buffer quick jobs where the node allows that.
	ReceiveAhead bool
	Lease        time.Duration
	// ShutdownTimeout is how long handlers may continue after the worker has stopped receiving.
	ShutdownTimeout time.Duration
	// Timeout, if set, is a handler's time limit. One that has not returned CancelTimeout later is stuck, and keeps its slot.
	Timeout, CancelTimeout time.Duration
	// Handle returns nil to acknowledge the message, an *api.SnoozeError to snooze it, or another error to release it. Its context
	// ends with the lease, when the message is cancelled, at the time limit, or after ShutdownTimeout.
	Handle     func(context.Context, *api.Delivery) error
	RetryDelay func(*api.Delivery, error) time.Duration
	Log        *slog.Logger
}

// Attempts counts a message's deliveries without its snoozes and handoffs, which a limit on attempts must not count.
func Attempts(m *api.Delivery) int { return max(int(m.Count)-handoffs(m), 1) }

func handoffs(m *api.Delivery) int {
	n, _ := strconv.Atoi(m.Header.Get(wire.HeaderHandoffCount)) // without the header there were none
	return n
}

// Backoff is the usual retry delay: 1 second, doubling with each failed delivery up to 5 minutes. It is shortened at random by up
// to a quarter, so that messages that fail together do not return together. A redrive starts it again.
func Backoff(m *api.Delivery) time.Duration {
	attempt, err := strconv.Atoi(m.Header.Get(wire.HeaderAttempt))
	if err != nil {
		attempt = Attempts(m)
	}
	seconds := min(1<<min(max(attempt-1, 0), 10), 300)
	return time.Duration(seconds-rand.IntN(seconds/4+1)) * time.Second
}

// A run is the state of one call of Run.
type run struct {
	*Worker
	stop context.CancelCauseFunc
	// busy counts the messages that are requested or being handled, and leased those whose leases have not ended.
	busy   slots
	leased atomic.Int64
	// leaseEnded is signalled when leased falls.
	leaseEnded chan struct{}
	stuck      atomic.Int64
	quick      completions
	acks       acknowledger
	// running has the goroutines that Run waits for.
	running sync.WaitGroup
}

// Run handles messages until ctx ends, the cluster rejects the worker, or all handlers are stuck. It then waits for
// the handlers that are not.
func (w *Worker) Run(ctx context.Context) error {
	handlers, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	defer w.Groups.join(w)()
	ctx, stop := context.WithCancelCause(ctx)
	r := &run{Worker: w, stop: stop, busy: make(slots, w.Concurrency), leaseEnded: make(chan struct{}, 1)}
	r.acks.w, r.acks.done = w, r.endLeases
	context.AfterFunc(ctx, func() {
		syncutil.Sleep(handlers, w.ShutdownTimeout)
		abort()
	})
	err := r.receive(ctx, handlers)
	stop(nil)
	r.running.Wait()
	if errors.Is(context.Cause(ctx), errStuck) {
		return errStuck
	}
	return err
}

func (r *run) endLeases(n int) {
	r.leased.Add(int64(-n))
	syncutil.Signal(r.leaseEnded)
}

// pause waits until a time, or until a lease has ended.
func (r *run) pause(ctx context.Context, until time.Time) {
	select {
	case <-ctx.Done():
	case <-r.leaseEnded:
	case <-time.After(time.Until(until)):
	}
}

// letHandlersFinish yields to quick handlers, so that one request serves many of them.
func letHandlersFinish() { runtime.Gosched() }

// receive polls for messages and starts them. handlers is the context of their handlers.
func (r *run) receive(ctx, handlers context.Context) error {
	var refusedAt time.Time
	for connected, invited := false, false; ; {
		// A slot is free once its handler returns, so a receive overlaps the acknowledgements, unless those fall behind.
		for int(r.leased.Load()) >= 2*r.Concurrency && ctx.Err() == nil {
			r.pause(ctx, time.Now().Add(pollWait))
		}
		letHandlersFinish()
		free := r.busy.reserve(ctx)
		r.Suspects.awaitSoleRun(ctx)
		if ctx.Err() != nil {
			return nil
		}
		next := time.Now().Add(pollInterval)
		leave := r.Client.Leaver()
		var err error
		hasBacklog := invited && r.quick.recent() > 0
		if hasBacklog {
			r.busy.release(free)
			invited, err = r.receiveAhead(ctx, handlers)
		} else {
			b := r.poll(ctx, free, false)
			hasBacklog, invited, err = len(b.messages) > 0, b.moreAhead && r.ReceiveAhead, b.err
			r.leased.Add(int64(len(b.messages)))
			r.start(ctx, handlers, b.messages)
			r.busy.release(free - len(b.messages))
		}
		connected = connected || err == nil
		switch {
		case ctx.Err() != nil:
			return nil
		case err == nil && hasBacklog:
			continue
		case err == nil || hasCode(err, errs.ConcurrencyLimit, errs.UnsettledLimit, errs.Paused):
			r.pause(ctx, next)
		case hasCode(err, errs.Precondition): // the next apply may declare the group
			connected = true
			if time.Since(refusedAt) >= refusalInterval {
				refusedAt = time.Now()
				r.Log.Error("tercet: the worker waits for its group", "error", err)
			}
			syncutil.Sleep(ctx, failurePause)
		case rejected(err) || !connected && misconfigured(err):
			return err
		default:
			r.Log.Warn("tercet: receive failed; retrying", "error", err)
			leave()
			syncutil.Sleep(ctx, failurePause)
		}
	}
}

// start takes over a slot for each message.
func (r *run) start(ctx, handlers context.Context, messages []*api.Delivery) {
	// One that runs alone goes first, so that no other starts before it.
	if i := slices.IndexFunc(messages, func(m *api.Delivery) bool { return recordOf(m).runsAlone() }); i > 0 {
		messages[0], messages[i] = messages[i], messages[0]
	}
	for _, m := range messages {
		record := recordOf(m)
		admitted := r.Suspects.admit(record)
		r.running.Go(func() {
			if admitted {
				defer r.Suspects.leave(record)
			}
			if r.screen(ctx, m, record, admitted) {
				r.process(handlers, m)
				return
			}
			r.busy.release(1)
			r.endLeases(1)
		})
	}
}

// rejected reports whether the token or a name was refused.
func rejected(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && (e.Status == http.StatusUnauthorized || e.Status == http.StatusForbidden || hasCode(e, errs.InvalidName))
}

// misconfigured reports whether the worker's own settings are the likely cause. Once they have worked, the same error is
// an outage, such as an expired certificate.
func misconfigured(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && e.Misconfigured() ||
		hasCode(err, errs.InvalidHeader, errs.BadRequest, errs.MisdirectedHost, errs.NotFound, errs.MethodNotAllowed, errs.WrongType)
}

func hasCode(err error, codes ...errs.Code) bool {
	return slices.ContainsFunc(codes, func(c errs.Code) bool { return errors.Is(err, errs.Of(c)) })
}

// slots is a semaphore that counts the messages being requested or processed, except those that are received ahead.
type slots chan struct{}

// reserve waits until a slot is free, then takes as many as one receive can fill. It returns their number, or 0 when ctx ends.
func (s slots) reserve(ctx context.Context) int {
	select {
	case s <- struct{}{}:
	case <-ctx.Done():
		return 0
	}
	return 1 + s.reserveFree(limits.ReceiveBatchMax-1)
}

// reserveFree takes up to most slots, and returns their number. Only one goroutine reserves, so it does not block.
func (s slots) reserveFree(most int) int {
	n := min(s.free(), most)
	for range n {
		s <- struct{}{}
	}
	return n
}

func (s slots) free() int { return cap(s) - len(s) }

func (s slots) release(n int) {
	for range n {
		<-s
	}
}
