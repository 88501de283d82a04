package cell_test

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/wire"
)

// TestPush runs on one installation. Each subtest has topics of its own.
func TestPush(t *testing.T) {
	t.Parallel()
	cells := celltest.Start(t, 3)
	for name, test := range map[string]func(*testing.T, []*celltest.Cell, string){
		"before": testPushFollowsRoutes, "after": testPushFromRoutedTopics, "by-id": testPushByID, "concurrency": testPushConcurrency,
		"failing": testPushFailing, "settings": testPushSettings, "ordered": testPushOrdered, "new-limit": testNewLimit,
	} {
		t.Run(name, func(t *testing.T) { test(t, cells, name) })
	}
}

// pushEndpoint handles pushes as the SDK does. It uses another node for each message.
type pushEndpoint struct {
	t   *testing.T
	url string
	// before runs before a message is acknowledged. If it returns false, the push fails.
	before func(body string) bool

	turn    atomic.Int64
	mu      sync.Mutex
	handled []string
}

func newPushEndpoint(t *testing.T, cells []*celltest.Cell, before func(body string) bool) *pushEndpoint {
	e := &pushEndpoint{t: t, before: before}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := e.handle(cells[int(e.turn.Add(1))%len(cells)], w, r); err != nil {
			t.Error(err)
		}
	}))
	t.Cleanup(server.Close)
	e.url = server.URL
	return e
}

func (e *pushEndpoint) handle(c *celltest.Cell, w http.ResponseWriter, r *http.Request) error {
	topic, receipt := r.Header.Get("ce-vqsqueuename"), r.Header.Get("ce-vqsreceipthandle")
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	if receipt == "" {
		d, err := c.ReceiveID(r.Context(), topic, group, r.Header.Get("ce-vqsmessageid"), api.ReceiveOptions{Visibility: time.Minute})
		if err != nil {
			return err
		}
		body, receipt = append([]byte("fetched:"), d.Body...), d.Receipt
	}
	if e.before != nil && !e.before(string(body)) {
		http.Error(w, "broken", http.StatusInternalServerError)
		return nil
	}
	err = c.Acknowledge(r.Context(), topic, group, receipt)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.handled = append(e.handled, string(body))
	return err
}

// subscribe creates or replaces a subscription of the endpoint, and returns its ID.
func (e *pushEndpoint) subscribe(c *celltest.Cell, s wire.Subscription) string {
	e.t.Helper()
	s.ConsumerGroup, s.URL = group, e.url
	return get(c.CreateSubscription(e.t.Context(), s, false)).must(e.t).ID
}

// expect waits for the messages, and checks that no others were handled since the last call.
func (e *pushEndpoint) expect(want ...string) {
	e.t.Helper()
	var got []string
	celltest.Await(e.t, func() error {
		e.mu.Lock()
		defer e.mu.Unlock()
		if len(e.handled) < len(want) {
			return fmt.Errorf("handled %q, want %q", e.handled, want)
		}
		got, e.handled = e.handled, nil
		return nil
	})
	sameItems(e.t, "pushed", got, want)
}

// awaitPushState waits until a subscription's state is as wanted.
func awaitPushState(t *testing.T, c *celltest.Cell, id string, wanted func(s *wire.SubscriptionState) bool) {
	t.Helper()
	celltest.Await(t, func() error {
		s, err := c.Subscription(t.Context(), id)
		if err == nil && (s.State == nil || !wanted(s.State)) {
			err = fmt.Errorf("state %+v", s.State)
		}
		return err
	})
}

func testPushFollowsRoutes(t *testing.T, cells []*celltest.Cell, name string) {
	for pattern, topic := range map[string]string{name: name, name + "_*": name + "_1"} {
		e := newPushEndpoint(t, cells, nil)
		id := e.subscribe(cells[2], wire.Subscription{Topic: pattern})
		send(t, cells[1], topic, "first")
		e.expect("first")
		move(t, cells[0], topic, 1)
		send(t, cells[2], topic, "moved")
		e.expect("moved")
		spread(t, cells[0], topic)
		e.expect(onePerCell(t, cells, topic)...)
		awaitPushState(t, cells[1], id, func(s *wire.SubscriptionState) bool {
			return s.State == "active" && s.Topics == 1 && s.Succeeded == 5 && s.Requests == 5 && s.Inflight == 0
		})
	}
}

func testPushFromRoutedTopics(t *testing.T, cells []*celltest.Cell, name string) {
	for pattern, prefix := range map[string]string{"": name + "_exact", name + "_prefix*": name + "_prefix"} {
		moved, wide := prefix+"1", prefix+"2"
		for _, topic := range []string{moved, wide} {
			get(cells[0].CreateGroup(t.Context(), topic, "other", wire.Start{}, nil)).must(t)
		}
		move(t, cells[0], moved, 2)
		spread(t, cells[0], wide)
		send(t, cells[0], moved, "moved", func(m *api.Message) { m.Deployment = prefix })
		sent := onePerCell(t, cells, wide, func(m *api.Message) { m.Deployment = prefix })
		equal(t, "stored", stored(t, cells[0], wide), [3]uint64{1, 1, 1})

		e := newPushEndpoint(t, cells, nil)
		ids := map[string]bool{}
		subscribe := func(paused bool) {
			for _, topic := range []string{moved, wide} {
				ids[e.subscribe(cells[1], wire.Subscription{Topic: cmp.Or(pattern, topic), DeploymentID: prefix, Paused: paused})] = true
			}
		}
		subscribe(true)
		drain := get(cells[2].DrainDeployment(t.Context(), prefix)).must(t)
		equal(t, "groups with messages", len(drain.Groups), 2)
		equal(t, "ready", [2]uint64{drain.Groups[0].Ready, drain.Groups[1].Ready}, [2]uint64{1, 3})
		for id := range ids {
			get(id, cells[1].DeleteSubscription(t.Context(), id)).must(t)
		}
		celltest.Await(t, func() error { // a cell may remove its overrides later
			left, err := cells[1].DrainDeployment(t.Context(), prefix)
			if err == nil && len(left.Groups) != 2 {
				err = fmt.Errorf("after the deletion: %+v", left)
			}
			return err
		})
		subscribe(false)
		e.expect(append(sent, "moved")...)
		equal(t, "drained", get(cells[2].DrainDeployment(t.Context(), prefix)).must(t).Drained, true)
	}
}

func testPushByID(t *testing.T, cells []*celltest.Cell, topic string) {
	e := newPushEndpoint(t, cells, nil)
	id := e.subscribe(cells[0], wire.Subscription{Topic: topic, InlineBytesMax: new(int64(1)), MaxConcurrency: new(int64(1))})
	spread(t, cells[0], topic)
	for range cells { // the messages of each cell are fetched through every cell
		for _, c := range cells {
			send(t, c, topic, "body")
			e.expect("fetched:body")
		}
		e.turn.Add(1)
	}
	equal(t, "stored", stored(t, cells[0], topic), [3]uint64{3, 3, 3})
	awaitPushState(t, cells[0], id, func(s *wire.SubscriptionState) bool { return s.Succeeded == 9 && s.Failed == 0 })
}

func testPushConcurrency(t *testing.T, cells []*celltest.Cell, topic string) {
	const limit = 2
	var running atomic.Int64
	proceed := make(chan struct{})
	e := newPushEndpoint(t, cells, func(string) bool {
		defer running.Add(-1)
		if n := running.Add(1); n > limit {
			t.Errorf("%d handlers are running", n)
		}
		select {
		case <-proceed:
		case <-t.Context().Done():
		}
		return true
	})
	id := e.subscribe(cells[0], wire.Subscription{Topic: topic, MaxConcurrency: new(int64(limit))})
	spread(t, cells[0], topic)
	sent := append(onePerCell(t, cells, topic), onePerCell(t, cells, topic)...)
	for left := len(sent); left > 0; left-- {
		awaitPushState(t, cells[2], id, func(s *wire.SubscriptionState) bool {
			return s.Inflight == min(left, limit) && s.Succeeded == uint64(len(sent)-left)
		})
		proceed <- struct{}{}
	}
	e.expect(sent...)
}

func testPushFailing(t *testing.T, cells []*celltest.Cell, topic string) {
	e := newPushEndpoint(t, cells, func(body string) bool { return body == "good" })
	id := e.subscribe(cells[0], wire.Subscription{Topic: topic, RetryAfterSeconds: new(int64(600))})
	spread(t, cells[0], topic)
	send(t, cells[0], topic, "good")
	send(t, cells[1], topic, "bad")
	for range 10 {
		send(t, cells[2], topic, "bad")
	}
	e.expect("good")
	awaitPushState(t, cells[1], id, func(s *wire.SubscriptionState) bool {
		return s.State == "failing" && s.Succeeded == 1 && s.Failed == 11 && s.LastError != "" &&
			s.RecentErrors != nil && len(*s.RecentErrors) == 1 && (*s.RecentErrors)[0].Count == 11
	})
}

// testPushSettings checks that a subscription's settings are in force in another cell when its creation returns, and end with it.
func testPushSettings(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, nil)
	move(t, cells[0], topic, 1)
	onePerCell(t, cells, topic)
	id := newPushEndpoint(t, cells, nil).subscribe(cells[2], wire.Subscription{Topic: topic, Paused: true, MaxConcurrency: new(int64(1))})
	equal(t, "leased under the limit", len(tryReceive(t, cells[1], topic, group, api.ReceiveOptions{Max: 10}).must(t)), 1)
	check(t, cells[2].DeleteSubscription(t.Context(), id))
	celltest.Await(t, func() error {
		ds := tryReceive(t, cells[1], topic, group, api.ReceiveOptions{Max: 10})
		if ds.err == nil {
			equal(t, "leased without the limit", len(ds.value), 2)
		}
		return ds.err
	})
}

// testNewLimit checks that a subscription's limit holds over all cells for a group that has just been read without one.
func testNewLimit(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, nil)
	spread(t, cells[0], topic)
	leased := func() (n int) {
		for _, c := range cells {
			n += len(tryReceive(t, c, topic, group, api.ReceiveOptions{Max: 10}).value)
		}
		return n
	}
	equal(t, "leased from the empty topic", leased()+leased(), 0)
	newPushEndpoint(t, cells, nil).subscribe(cells[0], wire.Subscription{Topic: topic, Paused: true, MaxConcurrency: new(int64(1))})
	onePerCell(t, cells, topic)
	equal(t, "leased under the limit", leased(), 1)
}

func testPushOrdered(t *testing.T, cells []*celltest.Cell, topic string) {
	send(t, cells[0], topic, "before", keyed("k"))
	move(t, cells[0], topic, 1)
	send(t, cells[0], topic, "after", keyed("k"))
	for _, pattern := range []string{topic, topic + "*"} {
		s := wire.Subscription{Topic: pattern, ConsumerGroup: group, URL: newPushEndpoint(t, cells, nil).url, Ordered: true}
		_, err := cells[1].CreateSubscription(t.Context(), s, true)
		if e, ok := errors.AsType[*api.Error](err); !ok || e.Status != http.StatusPreconditionFailed {
			t.Fatalf("an ordered subscription to %s: %v", pattern, err)
		}
	}
}
