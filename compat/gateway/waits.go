package gateway

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/syncutil"
)

const (
	// watchBlock is the timeout of the blocking XREAD that watches a topic for new messages. A login renewal or failover can be delayed by
	// this long. The XREAD also continues for up to this long after the last long poll has ended, so that a consumer that polls again at
	// once reuses the connection.
	watchBlock = 5 * time.Second
	// pollEvery is how often a long poll retries without being woken, to find messages that another gateway released or delayed.
	pollEvery = time.Second
)

// waits wakes long-polling receives. Each topic with waiters has one watcher, which runs a blocking XREAD after the newest entry.
type waits struct {
	g       *Gateway
	mu      sync.Mutex
	byTopic map[string]*watcher
	closed  bool
	running sync.WaitGroup
	slots   chan struct{} // semaphore that limits the connections blocked in XREAD
}

// watcher runs the blocking XREAD that wakes one topic's long polls.
type watcher struct {
	runs    bool          // the watcher's goroutine is running and will unregister it
	ready   chan struct{} // closed once the watcher knows the stream ID to read after
	waiting map[*waiter]struct{}
}

// waiter is one long-polling receive that waits for messages of a topic.
type waiter struct {
	w     *waits
	topic string
	of    *watcher
	woken chan struct{}
	full  atomic.Bool // the receive's group is at its concurrency limit
}

func (w *waits) init(g *Gateway) {
	w.g, w.byTopic, w.slots = g, make(map[string]*watcher), make(chan struct{}, blockingConnsMax/2)
}

func (w *waits) close() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.running.Wait()
}

// join registers a waiting receive; leave undoes it.
func (w *waits) join(topic string) *waiter {
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.byTopic[topic]
	if a == nil {
		a = &watcher{ready: make(chan struct{}), waiting: make(map[*waiter]struct{})}
		w.byTopic[topic] = a
		if !w.closed {
			select {
			case w.slots <- struct{}{}:
				a.runs = true
			default: // the limit on blocking XREADs is reached, so this topic's long polls rely on periodic retries
			}
		}
		if a.runs {
			w.running.Go(func() {
				w.watch(w.g.ctx, topic, a)
				<-w.slots
			})
		} else {
			close(a.ready)
		}
	}
	m := &waiter{w: w, topic: topic, of: a, woken: make(chan struct{}, 1)}
	a.waiting[m] = struct{}{}
	return m
}

func (m *waiter) leave() {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	delete(m.of.waiting, m)
	if len(m.of.waiting) == 0 && !m.of.runs {
		delete(m.w.byTopic, m.topic)
	}
}

// awaitWatcher waits until the topic's watcher knows the stream ID to read after, or ctx ends.
func (m *waiter) awaitWatcher(ctx context.Context) {
	select {
	case <-m.of.ready:
	case <-ctx.Done():
	}
}

// wait sleeps until the receive should retry. It returns false if ctx ends or stop is closed. due is the time until a message may become
// due, or negative for never.
func (m *waiter) wait(ctx context.Context, stop <-chan struct{}, due time.Duration) bool {
	limit := pollEvery
	if due >= 0 && due < limit {
		limit = due + time.Millisecond
	}
	select {
	case <-m.woken:
	case <-time.After(limit):
	case <-ctx.Done():
		return false
	case <-stop:
		return false
	case <-m.w.g.ctx.Done():
		return false
	}
	return true
}

func (w *waits) wake(topic string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if a := w.byTopic[topic]; a != nil {
		w.wakeAll(a)
	}
}

func (w *waits) wakeAll(a *watcher) {
	for m := range a.waiting {
		syncutil.Signal(m.woken)
	}
}

// freed is called after an acknowledgement. It wakes the topic's long polls that were waiting because their group had reached its
// concurrency limit.
func (w *waits) freed(topic string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if a := w.byTopic[topic]; a != nil {
		for m := range a.waiting {
			if m.full.Load() {
				syncutil.Signal(m.woken)
			}
		}
	}
}

// watch runs blocking XREADs on a topic and wakes its long polls for each new entry. It returns when the topic has no long polls left.
func (w *waits) watch(ctx context.Context, topic string, a *watcher) {
	cursor := ""
	armed := false
	for idle := false; !idle && ctx.Err() == nil; {
		err := w.g.up.call(ctx, true, func(c valkey.Client) error {
			if cursor != "" {
				// Read one entry only: there may be many large ones, and only their arrival matters.
				err := c.Do(ctx, c.B().Xread().Count(1).Block(watchBlock.Milliseconds()).Streams().Key(topic).Id(cursor).Build()).Error()
				if valkey.IsValkeyNil(err) {
					return nil
				}
				if err != nil {
					return err
				}
			}
			last, err := c.Do(ctx, c.B().Xrevrange().Key(topic).End("+").Start("-").Count(1).Build()).AsXRange()
			if err != nil {
				return err
			}
			cursor = "0-0"
			if len(last) > 0 {
				cursor = last[0].ID
			}
			return nil
		})
		if err != nil {
			cursor = "" // after a failover, the newest entry may have a lower ID
		}
		if err == nil && !armed {
			armed = true
			close(a.ready)
		}
		w.mu.Lock()
		w.wakeAll(a)
		idle = len(a.waiting) == 0
		if idle {
			delete(w.byTopic, topic)
		}
		w.mu.Unlock()
		if err != nil && !idle {
			syncutil.Sleep(ctx, pollEvery)
		}
	}
	if !armed {
		close(a.ready)
	}
}
