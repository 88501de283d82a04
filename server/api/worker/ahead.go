package worker

import (
	"context"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/api"
)

// While its jobs are quick and the node invites it, a worker receives ahead. It keeps a buffer of about as many messages as
// it has just finished, so that no slot waits for a receive. What gets no slot in time is returned.

const (
	// quickMax is the time within which a quick job ends.
	quickMax = 25 * time.Millisecond
	// window is the time whose quick jobs give the size of the buffer. The buffer grows only if a receive is quicker.
	window = 50 * time.Millisecond
)

// completions counts the quick jobs that have just finished.
type completions struct {
	mu                sync.Mutex
	start             time.Time
	current, previous int
}

// add notes the end of a job.
func (c *completions) add(began time.Time) {
	now := time.Now()
	if now.Sub(began) > quickMax {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance(now)
	c.current++
}

// recent returns the count of this window or the last, whichever is higher.
func (c *completions) recent() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance(time.Now())
	return max(c.current, c.previous)
}

func (c *completions) advance(now time.Time) {
	switch age := now.Sub(c.start); {
	case age >= 2*window:
		c.start, c.current, c.previous = now, 0, 0
	case age >= window:
		c.start, c.current, c.previous = c.start.Add(window), 0, c.current
	}
}

// A batch is the result of one receive.
type batch struct {
	messages []*api.Delivery
	// moreAhead is api.Deliveries.MoreAhead.
	moreAhead bool
	err       error
	// asked is the number of messages that were requested, at the time askedAt.
	asked   int
	askedAt time.Time
}

// receiveAhead runs jobs from a buffer. It returns once that is empty, and the node's invitation or the quick jobs have ended.
func (r *run) receiveAhead(ctx, handlers context.Context) (invited bool, failure error) {
	var (
		buffer                       []batch
		receives, requested, waiting int
		arrived                      = make(chan batch)
		expiry                       = time.NewTimer(limits.BufferedMax)
	)
	defer expiry.Stop()
	for invited = true; ; {
		halted := ctx.Err() != nil || r.Suspects.alone.Load() != nil
		for len(buffer) > 0 && (halted || time.Since(buffer[0].askedAt) >= limits.BufferedMax) {
			r.returnAll(ctx, buffer[0].messages)
			waiting, buffer, invited = waiting-len(buffer[0].messages), buffer[1:], false
		}
		// A worker with one slot has one receive in flight, and so keeps the messages' order.
		for size := r.quick.recent(); invited && size > 0 && !halted && (receives == 0 || r.Concurrency > 1); {
			// The acknowledgements may fall behind by one round.
			room := min(r.busy.free()+size-waiting, 2*(r.Concurrency+size)-int(r.leased.Load())) - requested
			n := min(room, limits.ReceiveBatchMax)
			if n <= 0 || receives+waiting > 0 && n < min(size/2, limits.ReceiveBatchMax) {
				break
			}
			receives, requested = receives+1, requested+n
			go func() { arrived <- r.poll(ctx, n, true) }()
		}
		if receives+waiting == 0 {
			return invited, failure
		}
		var slot slots
		var expired <-chan time.Time
		var stopped <-chan struct{}
		if waiting > 0 {
			expiry.Reset(limits.BufferedMax - time.Since(buffer[0].askedAt))
			slot, expired, stopped = r.busy, expiry.C, ctx.Done()
		}
		select {
		case b := <-arrived:
			receives, requested, invited = receives-1, requested-b.asked, invited && b.moreAhead
			if b.err != nil {
				failure = b.err
			}
			r.leased.Add(int64(len(b.messages)))
			if waiting == 0 { // those that need not wait are like any other, however late they are
				b.messages = r.startSome(ctx, handlers, b.messages, 0)
			}
			if len(b.messages) > 0 {
				i, _ := slices.BinarySearchFunc(buffer, b.askedAt, func(b batch, at time.Time) int { return b.askedAt.Compare(at) })
				waiting, buffer = waiting+len(b.messages), slices.Insert(buffer, i, b)
			}
		case slot <- struct{}{}:
			b := &buffer[0]
			if time.Since(b.askedAt) >= limits.BufferedMax {
				r.busy.release(1)
				continue
			}
			rest := r.startSome(ctx, handlers, b.messages, 1)
			waiting, b.messages = waiting-len(b.messages)+len(rest), rest
			if len(rest) == 0 {
				buffer = buffer[1:]
			}
		case <-expired:
		case <-stopped:
		case <-r.leaseEnded:
		}
	}
}

// startSome starts as many messages as there are slots, of which some are already reserved. It returns the others.
func (r *run) startSome(ctx, handlers context.Context, messages []*api.Delivery, reserved int) []*api.Delivery {
	n := reserved + r.busy.reserveFree(len(messages)-reserved)
	r.start(ctx, handlers, messages[:n])
	return messages[n:]
}

// returnAll ends the leases of messages that were received ahead. They keep their place in the group.
func (r *run) returnAll(ctx context.Context, messages []*api.Delivery) {
	receipts := make([]string, len(messages))
	for i, m := range messages {
		receipts[i] = m.Receipt
	}
	r.running.Go(func() {
		defer r.endLeases(len(receipts))
		if err := r.Client.ReturnAll(context.WithoutCancel(ctx), r.Topic, r.Group, receipts); err != nil {
			r.Log.Warn("tercet: unstarted messages stay hidden until their leases expire", "error", err)
		}
	})
}
