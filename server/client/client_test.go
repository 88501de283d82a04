package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/node"
	"tercet.dev/tercet/server/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func connect(t *testing.T, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func publish(t *testing.T, c *client.Client, topic, body string) string {
	t.Helper()
	id, err := c.Publish(t.Context(), topic, client.Message{Body: []byte(body)})
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// consume runs a consumer of group g until the returned function is called, which waits for it.
func consume(t *testing.T, c *client.Client, topic string, opts client.ConsumeOptions, handler client.Handler) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	opts.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	var running sync.WaitGroup
	running.Go(func() {
		if err := c.Consume(ctx, topic, "g", handler, opts); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(running.Wait)
	return func() { cancel(); running.Wait() }
}

// proxy passes requests to a node, then lets after see each one. If after returns false, the response is lost.
func proxy(t *testing.T, n *node.Node, after func(*http.Request) bool) string {
	target, _ := url.Parse(n.URL())
	p := httputil.NewSingleHostReverseProxy(target)
	p.Transport = &http.Transport{DisableKeepAlives: true}
	p.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	p.ModifyResponse = func(res *http.Response) error {
		if !after(res.Request) {
			return io.ErrUnexpectedEOF
		}
		return nil
	}
	web := httptest.NewServer(p)
	t.Cleanup(web.Close)
	return web.URL
}

func TestClient(t *testing.T) {
	t.Parallel()
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	c := connect(t, client.Config{Servers: []string{n.URL()}})
	admin, _ := api.New(api.Options{Servers: []string{n.URL()}})
	t.Cleanup(admin.Close)
	state := func(t *testing.T, topic, id string) wire.GroupTimeline {
		t.Helper()
		timeline, err := admin.Timeline(t.Context(), topic, id, false)
		if err != nil || len(timeline.Groups) != 1 {
			t.Fatalf("%+v, %v", timeline, err)
		}
		return timeline.Groups[0]
	}
	run := func(topic string, test func(t *testing.T, topic string)) {
		t.Run(topic, func(t *testing.T) { t.Parallel(); test(t, topic) })
	}

	run("batch", func(t *testing.T, topic string) {
		if _, err := admin.CreateTopic(t.Context(), topic, api.Settings{"messageBytesMax": 10}); err != nil {
			t.Fatal(err)
		}
		results, err := c.PublishBatch(t.Context(), topic, []client.Message{
			{Body: make([]byte, 11)}, {Body: []byte("ok"), ContentType: "text/plain", Header: http.Header{"x-tenant": {"7"}}},
		})
		if !errors.Is(err, client.ErrTooLarge) || !errors.Is(results[0].Err, client.ErrTooLarge) || results[1].Err != nil {
			t.Fatalf("%+v, %v", results, err)
		}
		got := make(chan *client.Delivery, 1)
		defer consume(t, c, topic, client.ConsumeOptions{}, func(_ context.Context, d *client.Delivery) error { got <- d; return nil })()
		if d := <-got; d.ID != results[1].ID || string(d.Body) != "ok" || d.ContentType != "text/plain" || d.Header.Get("X-Tenant") != "7" || d.PublishedAt.IsZero() {
			t.Errorf("%+v", d)
		}
	})

	run("invalid", func(t *testing.T, topic string) {
		for _, m := range []client.Message{
			{Header: http.Header{"A": {"b\nVqs-Delay-Seconds: 9"}}}, {Header: http.Header{"a: b": {"c"}}}, {IdempotencyKey: "k "}, {Delay: -1}, {Retention: time.Second},
		} {
			_, one := c.Publish(t.Context(), topic, m)
			_, batch := c.PublishBatch(t.Context(), topic, []client.Message{m})
			if !errors.Is(one, client.ErrInvalid) || !errors.Is(batch, client.ErrInvalid) {
				t.Errorf("%+v: %v, %v", m, one, batch)
			}
		}
		err := c.Consume(t.Context(), "no such/name", "g", func(context.Context, *client.Delivery) error { return nil }, client.ConsumeOptions{})
		if e, ok := errors.AsType[*client.Error](err); !ok || e.Code != "invalid_name" || !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a consumer of an invalid topic: %v", err)
		}
	})

	run("lost-response", func(t *testing.T, topic string) {
		losing := proxy(t, n, func(*http.Request) bool { return false })
		publish(t, connect(t, client.Config{Servers: []string{losing, n.URL()}}), topic, "once")
		if page, err := admin.Browse(t.Context(), topic, 0, 10); err != nil || len(page.Messages) != 1 {
			t.Errorf("%+v, %v", page, err)
		}
		_, err := connect(t, client.Config{Servers: []string{losing}, RetryTimeout: -1}).Publish(t.Context(), topic, client.Message{})
		if !errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, client.ErrUnavailable) {
			t.Errorf("without retries: %v", err)
		}
	})

	run("retries", func(t *testing.T, topic string) {
		id := publish(t, c, topic, "x")
		third := make(chan struct{})
		// The last delay is longer than any that the node accepts.
		opts := client.ConsumeOptions{RetryDelay: func(d *client.Delivery, _ error) time.Duration { return time.Duration(d.Attempt/3) * 48 * time.Hour }}
		stop := consume(t, c, topic, opts, func(_ context.Context, d *client.Delivery) error {
			if d.Attempt == 1 {
				panic("a bug")
			}
			if d.Attempt == 3 {
				close(third)
			}
			return errors.New("no stock: " + strings.Repeat("é", 1000))
		})
		<-third
		stop()
		if g := state(t, topic, id); g.State != "waiting" || g.Deliveries != 3 || !strings.HasPrefix(g.LastError, "no stock: é") {
			t.Errorf("%+v", g)
		}
	})

	run("concurrency", func(t *testing.T, topic string) {
		var ids []string
		for range 4 {
			ids = append(ids, publish(t, c, topic, "x"))
		}
		started := make(chan struct{}, 4)
		stop := consume(t, c, topic, client.ConsumeOptions{Concurrency: 3, ShutdownTimeout: time.Millisecond}, func(ctx context.Context, _ *client.Delivery) error {
			started <- struct{}{}
			<-ctx.Done()
			return ctx.Err()
		})
		for range 3 {
			<-started
		}
		stop()
		if g := state(t, topic, ids[3]); g.Deliveries != 0 {
			t.Errorf("a fourth message was received: %+v", g)
		}
		if g := state(t, topic, ids[0]); g.State != "ready" {
			t.Errorf("a message that the shutdown cut off: %+v", g)
		}
	})

	// The handler outlives both its first lease and the context of Consume.
	run("renewal", func(t *testing.T, topic string) {
		id := publish(t, c, topic, "x")
		renewed := make(chan struct{}, 100)
		watched := connect(t, client.Config{Servers: []string{proxy(t, n, func(r *http.Request) bool {
			if r.Method == http.MethodPatch {
				renewed <- struct{}{}
			}
			return true
		})}})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		err := watched.Consume(ctx, topic, "g", func(ctx context.Context, _ *client.Delivery) error {
			cancel()
			for range 4 {
				select {
				case <-renewed:
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
			return nil
		}, client.ConsumeOptions{Lease: 4 * time.Second})
		if g := state(t, topic, id); err != nil || g.State != "acknowledged" {
			t.Errorf("%+v, %v", g, err)
		}
	})

	run("lease-lost", func(t *testing.T, topic string) {
		publish(t, c, topic, "x")
		cause := make(chan error, 1)
		defer consume(t, c, topic, client.ConsumeOptions{Lease: time.Second}, func(ctx context.Context, _ *client.Delivery) error {
			if _, err := admin.PurgeTopic(t.Context(), topic); err != nil {
				t.Error(err)
			}
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return ctx.Err()
		})()
		if err := <-cause; !errors.Is(err, client.ErrLeaseLost) {
			t.Error(err)
		}
	})
}

func TestErrorClasses(t *testing.T) {
	t.Parallel()
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, _ := strconv.Atoi(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "))
		w.WriteHeader(status)
	}))
	defer web.Close()
	for status, want := range map[string]error{"401": client.ErrUnauthorized, "403": client.ErrUnauthorized, "429": client.ErrUnavailable, "504": client.ErrOutcomeUnknown} {
		_, err := connect(t, client.Config{Servers: []string{web.URL}, Token: status, RetryTimeout: -1}).Publish(t.Context(), "t", client.Message{})
		if !errors.Is(err, want) {
			t.Errorf("%s: %v", status, err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := connect(t, client.Config{Servers: []string{web.URL}, Token: "429"}).Publish(ctx, "t", client.Message{}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("past the deadline: %v", err)
	}
	wrongScheme := connect(t, client.Config{Servers: []string{strings.Replace(web.URL, "http", "https", 1)}})
	if err := wrongScheme.Consume(t.Context(), "t", "g", func(context.Context, *client.Delivery) error { return nil }, client.ConsumeOptions{}); !errors.Is(err, http.ErrSchemeMismatch) {
		t.Errorf("https to a plain port: %v", err)
	}
}

// A publisher and a consumer carry on when the node that they use stops.
func TestFailover(t *testing.T) {
	t.Parallel()
	peers := map[string]string{}
	for _, id := range []string{"n1", "n2", "n3"} {
		addr, err := freeport.Address()
		if err != nil {
			t.Fatal(err)
		}
		peers[id] = addr
	}
	nodes, urls := make([]*node.Node, 3), make([]string, 3)
	var starting sync.WaitGroup
	for i := range nodes {
		starting.Go(func() {
			n, err := node.Start(t.Context(), node.Config{ID: fmt.Sprint("n", i+1), Peers: peers})
			if err != nil {
				t.Error(err)
				return
			}
			t.Cleanup(func() { n.Close() })
			nodes[i], urls[i] = n, n.URL()
		})
	}
	starting.Wait()
	if t.Failed() {
		return
	}
	c := connect(t, client.Config{Servers: urls, RetryTimeout: time.Minute})
	got := make(chan string, 100)
	defer consume(t, c, "t", client.ConsumeOptions{Lease: 5 * time.Second}, func(_ context.Context, d *client.Delivery) error { got <- string(d.Body); return nil })()
	publish(t, c, "t", "before")
	if body := <-got; body != "before" {
		t.Fatal(body)
	}
	if err := nodes[0].Close(); err != nil {
		t.Fatal(err)
	}
	publish(t, c, "t", "after")
	for body := range got {
		if body == "after" {
			break
		}
	}
	_, err := connect(t, client.Config{Servers: urls[1:], RequireAllZones: true}).Publish(t.Context(), "t", client.Message{})
	if !errors.Is(err, client.ErrUnavailable) && !errors.Is(err, client.ErrOutcomeUnknown) {
		t.Errorf("all zones, with one stopped: %v", err)
	}
}
