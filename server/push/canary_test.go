package push

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// A good message behind a run of poison messages is pushed before the endpoint has seen them all.
func TestGoodMessageBehindPoison(t *testing.T) {
	const hang = 0
	for name, c := range map[string]struct {
		poison, status int
		sub            wire.Subscription
	}{
		"504 one at a time": {15, 504, wire.Subscription{Topic: "orders", MaxConcurrency: new(int64(1))}},
		"503":               {60, 503, wire.Subscription{Topic: "orders"}},
		"hang":              {40, hang, wire.Subscription{Topic: "orders"}},
		"routing only":      {60, 503, wire.Subscription{Topic: "ord*", InlineBytesMax: new(int64(0))}},
		"one deployment":    {60, 503, wire.Subscription{Topic: "orders", DeploymentID: "blue"}},
	} {
		t.Run(name, func(t *testing.T) {
			r, app := newRig(t), newEndpointServer(t)
			for range c.poison {
				r.publish("orders", "poison", "Vqs-Deployment-Id", "blue")
			}
			good := r.publish("orders", "good", "Vqs-Deployment-Id", "blue")
			if c.sub.DeploymentID != "" {
				r.publish("orders", "not for this subscription", "Vqs-Deployment-Id", "green")
			}
			c.sub.ConsumerGroup, c.sub.URL = "g", app.URL
			r.create(c.sub)
			for seen := 0; ; seen++ {
				p := app.next()
				if p.id() == good {
					break
				}
				if seen == c.poison-1 || strings.HasPrefix(string(p.body), "not") {
					t.Fatalf("request %d carries %q, and the good message has not come", seen+1, p.body)
				}
				if c.status != hang {
					p.reply(c.status)
				}
			}
		})
	}
}

// memoryQueue is a single-group queue for tests on a simulated clock. Released messages never come back.
type memoryQueue struct {
	Backend
	mu      sync.Mutex
	bodies  []string
	taken   map[uint64]bool
	changed chan struct{}
	full    bool
	// leasedAt and extendedAt have the times of each offset's lease.
	leasedAt, extendedAt map[uint64]time.Time
}

func (q *memoryQueue) publish(n int, body string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for range n {
		q.bodies = append(q.bodies, body)
	}
	close(q.changed)
	q.changed = make(chan struct{})
}

func (q *memoryQueue) delivery(off uint64) proto.Delivery {
	return proto.Delivery{ID: proto.MessageID{Index: off, Kind: proto.KindPlain}, Receipt: proto.Receipt{Offset: off, Epoch: 1}, Count: 1, Body: []byte(q.bodies[off])}
}

func (q *memoryQueue) Propose(ctx context.Context, p raft.Proposal) (r raft.Reply, err error) {
	command, err := proto.DecodeCommand(p.Command)
	q.mu.Lock()
	take := func(off uint64) {
		if !q.taken[off] {
			q.taken[off], q.leasedAt[off], q.extendedAt[off] = true, time.Now(), time.Now()
			r.Deliveries = append(r.Deliveries, q.delivery(off))
		}
	}
	switch c := command.(type) {
	case *proto.Settle:
		if c.Op == proto.Extend {
			q.extendedAt[c.Receipts[0].Offset] = time.Now()
		}
	case *proto.ReceiveID:
		take(c.ID.Index)
	case *proto.Receive:
		for off := 0; off < len(q.bodies) && len(r.Deliveries) < c.Max; off++ {
			take(uint64(off))
		}
	}
	changed := q.changed
	q.mu.Unlock()
	if len(r.Deliveries) == 0 && p.Wait > 0 {
		select {
		case <-changed:
		case <-p.Stop:
		}
	}
	return r, err
}

func (q *memoryQueue) Query(_ context.Context, query proto.Query) (a proto.Answer, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch query.Kind {
	case proto.QueryNewestUndelivered:
		for off := range uint64(len(q.bodies)) {
			if !q.taken[off] {
				a.Timeline = &proto.Timeline{Message: q.delivery(off)}
			}
		}
	case proto.QueryGroupLimit:
		if q.full {
			a.Refusal = &proto.Result{Code: errs.UnsettledLimit}
		}
	case proto.QueryGrant: // no handler extends its lease
		length := q.extendedAt[query.From].Sub(q.leasedAt[query.From]) + leaseDefault*time.Second
		a.Next, a.Timeline = 1, &proto.Timeline{Groups: []proto.GroupTimeline{{Count: 1, LeasedAt: -length.Milliseconds()}}}
	}
	return a, nil
}

func (q *memoryQueue) Leading() (term uint64, ok bool) { return 1, true }

func (q *memoryQueue) StaleQuery(query proto.Query) (proto.Answer, error) {
	return q.Query(context.Background(), query)
}

// simulation runs one subscription against a memoryQueue. Its endpoint serves "good", fails "503" and hangs on "hang".
type simulation struct {
	*memoryQueue
	d        *Dispatcher
	requests chan string
}

func (s *simulation) RoundTrip(r *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(r.Body)
	s.requests <- string(body)
	w := httptest.NewRecorder()
	switch string(body) {
	case "hang":
		<-r.Context().Done()
		return nil, r.Context().Err()
	case "503":
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	return w.Result(), nil
}

func simulate(t *testing.T) *simulation {
	s := &simulation{memoryQueue: &memoryQueue{leasedAt: map[uint64]time.Time{}, extendedAt: map[uint64]time.Time{},
		taken: map[uint64]bool{}, changed: make(chan struct{})}, requests: make(chan string, 10_000)}
	s.d = &Dispatcher{backend: s.memoryQueue, cells: singleCell{s.memoryQueue},
		log: hclog.NewNullLogger(), pool: pool{free: poolMax}, runners: map[string]*runner{}, stuckAfter: canaryGap}
	d := s.d
	d.life, d.end = context.WithCancel(context.Background())
	d.sealer.Store(proto.NewSealer(make([]byte, 32)))
	d.metrics, _ = newMetrics(nil, d)
	d.guard = &Guard{Allow: loopback}
	sub := &Subscription{ID: "s", Topic: "orders", URL: "http://127.0.0.1:3000", Type: wire.PushV2Beta, InlineMax: 10, Lease: 60, Timeout: 1800, RetryAfter: 60}
	d.mu.Lock()
	f := d.newRunner(sub)
	f.http.client = &http.Client{Transport: s}
	d.runners[sub.ID] = f
	l := &topicWorker{d: d, runner: f, topic: "orders", ended: make(chan struct{}, 1), ctx: f.ctx, ensured: new(groupSettings)}
	l.settings.Store(l.ensured)
	f.workers[l.topic] = l
	d.mu.Unlock()
	d.loop.Go(l.run)
	t.Cleanup(d.Close)
	return s
}

// await returns how long n good messages take to arrive.
func (s *simulation) await(t *testing.T, n int) time.Duration {
	t.Helper()
	begun, timeout := time.Now(), time.After(time.Hour)
	for n > 0 {
		select {
		case body := <-s.requests:
			if body == "good" {
				n--
			}
		case <-timeout:
			t.Fatalf("%d good messages have not arrived in an hour", n)
		}
	}
	return time.Since(begun)
}

// However many poison messages there are, and however long the breaker has been open, new messages arrive within 10 s.
func TestCanaryLatency(t *testing.T) {
	for _, poison := range []string{"503", "hang"} {
		for _, after := range []time.Duration{0, 5 * time.Second, 61 * time.Second, 10 * time.Minute} {
			for _, c := range []struct{ before, good, behind int }{{40, 1, 0}, {500, 1, 0}, {500, 30, 0}, {40, 1, 1}} {
				t.Run(fmt.Sprint(poison, " ", after, c), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						s := simulate(t)
						s.publish(c.before, poison)
						time.Sleep(after)
						s.publish(c.good, "good")
						s.publish(c.behind, poison)
						if took := s.await(t, c.good); took > 10*time.Second {
							t.Errorf("took %v", took)
						}
					})
				})
			}
		}
	}
}

func TestGoodMessageAmidPoison(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := simulate(t)
		s.publish(40, "503")
		s.publish(1, "good")
		s.publish(15, "503")
		if took := s.await(t, 1); took > 10*time.Second {
			t.Errorf("took %v", took)
		}
	})
}

// An endpoint that fails every request gets few, whether its backlog stands still or grows.
func TestCanariesSpareEndpoint(t *testing.T) {
	for _, c := range []struct {
		body     string
		arrivals bool
		most     int
	}{{"503", false, 70}, {"hang", false, 70}, {"503", true, 210}, {"hang", true, 210}} {
		synctest.Test(t, func(t *testing.T) {
			s := simulate(t)
			s.publish(1000, c.body)
			for range 600 {
				time.Sleep(time.Second)
				if c.arrivals {
					s.publish(1, c.body)
				}
			}
			if n := len(s.requests); n > c.most {
				t.Errorf("%+v: %d requests in 10 minutes", c, n)
			}
			t.Logf("%+v: %d requests", c, len(s.requests))
		})
	}
}

func TestBlockedByLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := simulate(t)
		for _, full := range []bool{true, false} {
			s.mu.Lock()
			s.full = full
			s.mu.Unlock()
			st := s.d.State("s", 0)
			if (st.State == "blocked") != full || strings.Contains(st.BlockedReason, "topic orders") != full {
				t.Errorf("at the limit: %t; %+v", full, st)
			}
		}
	})
}
