package workers

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// A handler outlasts its lease, a failed renewal and SIGTERM, and its message is delivered once.
func longHandler(r *rig) {
	const leaseSeconds = 9
	renewals := make(chan time.Time, 100)
	var dropped atomic.Bool
	r.intercept(func(q *request) {
		if q.op == opRenew && !dropped.Swap(true) {
			q.disconnect()
		}
		q.forward()
		if q.op == opRenew {
			renewals <- time.Now()
		}
	})
	worker, id := r.startWorker(settings{concurrency: 2, leaseSeconds: leaseSeconds}), r.publish(0)
	c := r.expect(id, 1)
	firstLeaseEnd := time.Now().Add(leaseSeconds * time.Second)
	renewedAt := await(r, "a renewal", renewals)
	r.must(worker.Signal(syscall.SIGTERM))
	for renewedAt.Before(firstLeaseEnd) {
		renewedAt = await(r, "a renewal after SIGTERM", renewals)
	}
	later := r.publish(1)
	c.succeed()
	r.awaitCleanExit(worker)
	r.awaitState(id, "acknowledged")
	if g := r.awaitState(later, "ready"); g.Deliveries > 0 || len(r.handler.calls) > 0 {
		r.Errorf("%d more calls of the handler; the message sent after SIGTERM: %+v", len(r.handler.calls), g)
	}
}

// A handler is cancelled when its renewal is refused, and when no renewal succeeds in time. The worker goes on.
func lostLease(r *rig) {
	var refused, unreachable atomic.Bool
	started := make(chan struct{})
	r.intercept(func(q *request) {
		switch {
		case q.op == opRenew && unreachable.Load():
			q.page(http.StatusServiceUnavailable)
			return
		case q.op == opRenew && isClosed(started) && !refused.Swap(true):
			r.endLease(q)
		}
		q.forward()
	})
	worker, id := r.startWorker(settings{leaseSeconds: 6}), r.publish(0)
	finish := func(c *call) {
		if r.cancels {
			await(r, "the handler's cancellation", c.ended)
		} else {
			r.awaitState(id, "ready")
			c.succeed()
		}
	}
	first := r.expect(id, 1)
	close(started)
	finish(first)
	second := r.expect(id, 2)
	unreachable.Store(true)
	finish(second)
	unreachable.Store(false)
	r.complete(id, 3)
	r.stop(worker)
}

// endLease ends the lease that a request names, as if the request came too late.
func (r *rig) endLease(q *request) {
	if err := r.admin.Release(r.Context(), r.topic, group, q.receipt, 0, ""); err != nil {
		r.Error(err)
	}
}

// A late acknowledgement does not end the worker, and one whose node dies goes to the next node.
func acknowledgements(r *rig) {
	var seen, dead atomic.Int32
	r.intercept(func(q *request) {
		if q.op == opAcknowledge {
			switch seen.Add(1) {
			case 1:
				r.endLease(q)
			case 2:
				dead.Store(int32(q.node))
			}
		}
		if dead.Load() == int32(q.node) {
			q.disconnect()
		}
		q.forward()
	})
	worker, id := r.startWorker(settings{}), r.publish(0)
	r.expect(id, 1).succeed()
	r.complete(id, 2)
	r.stop(worker)
}

// A message into which another was coalesced runs again before its lease ends.
func coalesced(r *rig) {
	r.intercept(func(q *request) {
		if q.op == opSend {
			q.Header.Set(wire.HeaderConcurrencyKey, "k")
		}
		q.forward()
	})
	send := r.startSender()
	r.startWorker(settings{concurrency: 2})
	r.must(send(0))
	first := r.next()
	r.must(send(1))
	harness.Until(r, patience, "the coalescing", func() error {
		g, err := r.admin.Group(r.Context(), r.topic, group)
		if err == nil && g.Ready > 0 {
			err = fmt.Errorf("%+v", g)
		}
		return err
	})
	first.succeed()
	r.expect(first.id, 2).succeed()
	r.awaitEmpty()
}

// After the shutdown timeout the worker exits, and another can take the message at once. That uses up no delivery.
func shutdownTimeout(r *rig) {
	r.intercept(func(q *request) {
		if q.op == opRelease && q.seconds != 0 {
			r.Errorf("the message is released with a delay of %d s", q.seconds)
		}
		q.forward()
	})
	worker, id := r.startWorker(settings{shutdownSeconds: 1}), r.publish(0)
	c := r.expect(id, 1)
	r.stop(worker)
	await(r, "the end of the handler", c.ended)
	r.awaitState(id, "ready")
	r.startWorker(settings{})
	r.complete(id, 1)
}

// A job that must run at most once becomes a dead letter when a stop interrupts it.
func interruptedOnlyDelivery(r *rig) {
	r.setGroup(api.Settings{"maxDeliveries": 1})
	worker, id := r.startWorker(settings{shutdownSeconds: 1}), r.publish(0)
	r.expect(id, 1)
	r.stop(worker)
	if got := r.awaitState(id, "parked").LastError; !strings.Contains(got, "the worker stopped before the handler finished") {
		r.Errorf("the error is %q", got)
	}
}

// A message whose response is on its way at SIGTERM does not stay leased, and keeps its only delivery.
func stopDuringReceive(r *rig) {
	leased := make(chan struct{})
	r.intercept(func(q *request) {
		if q.op != opReceive || isClosed(leased) {
			q.forward()
			return
		}
		w, response := q.w, httptest.NewRecorder()
		q.w = response
		q.forward()
		close(leased)
		wait, _ := time.ParseDuration(q.Header.Get(wire.HeaderWait) + "s")
		select {
		case <-q.Context().Done(): // the worker has closed its side of the connection
		case <-time.After(wait): // no node would respond later
		}
		maps.Copy(w.Header(), response.Header())
		w.Write(response.Body.Bytes())
	})
	r.setGroup(api.Settings{"maxDeliveries": 1, "park": true})
	id := r.publish(0)
	worker := r.startWorker(settings{})
	await(r, "a receive", leased)
	r.stop(worker)
	r.awaitState(id, "ready")
}

// The message of a killed worker goes to another when its lease ends.
func killedWorker(r *rig) {
	worker, id := r.startWorker(settings{leaseSeconds: 4}), r.publish(0)
	r.expect(id, 1)
	worker.Kill()
	r.startWorker(settings{})
	r.complete(id, 2)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
