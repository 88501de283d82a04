package gateway

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// acksPerScript limits the acknowledgements per script, because a script blocks the upstream's other clients.
const acksPerScript = 100

// ackBatcher batches acknowledgements. Each HTTP request acknowledges one lease, and running a script costs the upstream several times as
// much as one acknowledgement in it. So those that arrive while a group's script runs are sent together in the next.
type ackBatcher struct {
	g  *Gateway
	mu sync.Mutex
	// queues holds the queued jobs. A key is present, even with no jobs, while its script runs.
	queues map[ackKey][]*ackJob
}

// ackKey identifies the acknowledgements that can share one Lua script call.
type ackKey struct{ topic, group, deployment string }

// ackJob is a queued acknowledgement. done is closed once codes and err are set.
type ackJob struct {
	ctx      context.Context
	receipts []proto.Receipt
	codes    []errs.Code
	err      error
	done     chan struct{}
}

func (a *ackBatcher) init(g *Gateway) { a.g, a.queues = g, make(map[ackKey][]*ackJob) }

// run queues an acknowledgement and waits for its result.
func (a *ackBatcher) run(ctx context.Context, c *proto.Settle) (raft.Reply, error) {
	j := &ackJob{ctx: ctx, receipts: c.Receipts, done: make(chan struct{})}
	at := ackKey{c.Topic, c.Group, c.Deployment}
	a.mu.Lock()
	line, busy := a.queues[at]
	a.queues[at] = append(line, j)
	a.mu.Unlock()
	if !busy {
		a.next(at)
	}
	var reply raft.Reply
	select {
	case <-j.done:
		reply.Codes = j.codes
		return reply, j.err
	case <-ctx.Done():
		return reply, abandonedError(false, ctx.Err())
	}
}

// latestDeadline returns a context that ends at the latest of the jobs' deadlines.
func latestDeadline(jobs []*ackJob) (context.Context, context.CancelFunc) {
	ctx, last := context.WithoutCancel(jobs[0].ctx), time.Time{}
	for _, j := range jobs {
		deadline, ok := j.ctx.Deadline()
		if !ok {
			return context.WithCancel(ctx)
		}
		if deadline.After(last) {
			last = deadline
		}
	}
	return context.WithDeadline(ctx, last)
}

// next sends one batch of a group's queued acknowledgements to the upstream. The queue must not be empty. If more remain, next starts a
// goroutine for them.
func (a *ackBatcher) next(at ackKey) {
	a.mu.Lock()
	line := a.queues[at]
	n, c := 0, proto.Settle{Topic: at.topic, Group: at.group, Deployment: at.deployment, Op: proto.Acknowledge}
	for n < len(line) && (n == 0 || len(c.Receipts)+len(line[n].receipts) <= acksPerScript) {
		c.Receipts = append(c.Receipts, line[n].receipts...)
		n++
	}
	jobs := line[:n:n]
	a.queues[at] = line[n:]
	a.mu.Unlock()
	// One caller's cancellation must not fail the whole batch of acknowledgements.
	ctx, cancel := latestDeadline(jobs)
	reply, err := a.g.settle(ctx, &c)
	cancel()
	for _, j := range jobs {
		j.err = err
		if err == nil {
			j.codes, reply.Codes = reply.Codes[:len(j.receipts):len(j.receipts)], reply.Codes[len(j.receipts):]
		}
		close(j.done)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.queues[at]) == 0 {
		delete(a.queues, at)
		return
	}
	// Run the next batch in a new goroutine, so that the caller, whose own acknowledgement is done, can return.
	go a.next(at)
}
