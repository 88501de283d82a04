package main

import (
	"cmp"
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/bench"
)

// inOrder waits for the confirmations of pipelined requests, in the order in which they were sent.
type inOrder[F any] struct {
	queue  chan pending[F]
	waited sync.WaitGroup
}

type pending[F any] struct {
	futures []F
	ack     bench.Ack
	done    func(bench.Ack, error)
}

// newInOrder starts a goroutine that waits for publish confirmations in the order of sending, until close is called.
func newInOrder[F any](ctx context.Context, await func(context.Context, F) error) *inOrder[F] {
	o := &inOrder[F]{queue: make(chan pending[F], 1<<16)}
	o.waited.Go(func() {
		for p := range o.queue {
			if err := awaitAll(ctx, p.futures, await); err != nil {
				p.done(bench.Ack{}, err)
			} else {
				p.done(p.ack, nil)
			}
		}
	})
	return o
}

// awaitAll waits for every future, and returns the first error.
func awaitAll[F any](ctx context.Context, futures []F, await func(context.Context, F) error) (first error) {
	for _, f := range futures {
		first = cmp.Or(first, await(ctx, f))
	}
	return first
}

func (o *inOrder[F]) add(futures []F, ack bench.Ack, done func(bench.Ack, error)) {
	o.queue <- pending[F]{futures, ack, done}
}

func (o *inOrder[F]) close() {
	close(o.queue)
	o.waited.Wait()
}

// gather waits up to firstMessageWait for a message on the channel, then also takes those that have already arrived, up to a batch of
// settleAt.
func gather[M any](ctx context.Context, arrived <-chan M, into []M) []M {
	select {
	case m, ok := <-arrived:
		if !ok {
			return into
		}
		into = append(into, m)
	case <-time.After(firstMessageWait):
		return into
	case <-ctx.Done():
		return into
	}
	for len(into) < settleAt {
		select {
		case m, ok := <-arrived:
			if !ok {
				return into
			}
			into = append(into, m)
		default:
			return into
		}
	}
	return into
}
