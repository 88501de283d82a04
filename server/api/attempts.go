package api

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"tercet.dev/tercet/server/api/failover"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// runningMin is how many attempts of a call may run at once, however few URLs the client has.
const runningMin = 3

// attempts are those of one call at the client's own servers. An attempt that stalls, or whose node is left, is copied.
// It keeps running, because its node may only be starved while the copy cannot succeed, and the first success wins.
type attempts struct {
	client   *Client
	deadline deadline
	// hasNeighbours is set if another region may take the request.
	hasNeighbours bool
	// begun is set once there has been an attempt.
	begun bool
	// copied is set once an attempt has been copied. Either may then have been carried out.
	copied bool

	// ended is nil until an attempt runs in a goroutine. running has those that have not been received from it.
	ended   chan *attempt
	running map[*attempt]struct{}
}

type attempt struct {
	cancel context.CancelFunc
	res    *http.Response
	err    *Error
}

// next makes an attempt at the server in use, which it chooses after the wait for a slot. It returns the response of any
// attempt, or the error of the latest one and its node.
func (a *attempts) next(ctx context.Context, q request) (node *failover.Node, res *http.Response, e *Error) {
	c := a.client
	if q.slots != nil {
		var since time.Time
		since, e = q.slots.take(ctx)
		if e != nil {
			a.deadline.since.CompareAndSwap(nil, &since)
			return c.nodes.Current(), nil, e
		}
		defer func() { q.slots.release(e) }()
		a.deadline.since.CompareAndSwap(nil, &since)
	}
	if !q.copies && (!q.mayCopy() || len(c.bases) == 1) || c.patience < 0 {
		node = c.nodes.Current()
		res, e = c.exchange(ctx, node, a.limit(q))
		return node, res, e
	}
	for {
		left := make(chan struct{})
		q.left = nil
		if len(a.running) < max(len(c.bases), runningMin) { // bounds the copies of an upload that starves each node in turn
			q.left = sync.OnceFunc(func() { close(left) })
		}
		node = c.nodes.Current()
		res, e = a.await(a.start(ctx, node, a.limit(q)), left)
		if res != nil || e != nil {
			return node, res, e
		}
		a.copied = true
		q.header.Del(cellhttp.HeaderFirstAttempt)
	}
}

// limit gives the call's next attempt its share of the deadline.
func (a *attempts) limit(q request) request {
	retry := a.begun && len(a.running) == 0
	if !a.begun {
		a.begun, q.uploading = true, a.deadline.restart
		a.deadline.since.CompareAndSwap(nil, new(time.Now()))
	}
	if q.copies {
		q.stallAfter, q.timeout = stallAfter, a.deadline.timeout()
		if retry && len(q.body) > progressBytesMin { // on a slow link, its progress shows only every few seconds
			q.timeout = holdMax + refusalGrace
		}
	}
	return q
}

func (a *attempts) start(ctx context.Context, node *failover.Node, q request) *attempt {
	if a.ended == nil {
		a.ended, a.running = make(chan *attempt), map[*attempt]struct{}{}
	}
	ctx, cancel := context.WithCancel(ctx)
	at := &attempt{cancel: cancel}
	a.running[at] = struct{}{}
	go func() {
		at.res, at.err = a.client.exchange(ctx, node, q) //nolint:bodyclose // by the caller of finish
		a.ended <- at
	}()
	return at
}

// await returns the first response of any attempt, the error of latest, or neither once until is closed. With
// neighbours it also returns the silence of an earlier attempt, because the whole region may be gone.
func (a *attempts) await(latest *attempt, until <-chan struct{}) (*http.Response, *Error) {
	for {
		select {
		case at := <-a.ended:
			res := a.finish(at)
			if res != nil || at == latest || a.hasNeighbours && errors.Is(at.err, failover.ErrSilent) {
				return res, at.err
			}
		case <-until:
			return nil, nil
		}
	}
}

// finish returns the response of an attempt that has ended, if it has one.
func (a *attempts) finish(at *attempt) *http.Response {
	delete(a.running, at)
	if at.err != nil {
		at.cancel()
		return nil
	}
	at.res.Body = answer{at.res.Body, at.cancel}
	return at.res
}

// pause waits for d, until ctx ends, or until an earlier attempt succeeds. It returns that attempt's response.
func (a *attempts) pause(ctx context.Context, d time.Duration) *http.Response {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	res, _ := a.await(nil, ctx.Done())
	return res
}

// rest waits until an attempt succeeds or none is running.
func (a *attempts) rest() (res *http.Response) {
	for res == nil && len(a.running) > 0 {
		res = a.finish(<-a.ended)
	}
	return res
}

// close ends the attempts that have lost. It waits for them, because they read the caller's body.
func (a *attempts) close() {
	for at := range a.running {
		at.cancel()
	}
	for res := a.rest(); res != nil; res = a.rest() {
		_ = res.Body.Close()
	}
}
