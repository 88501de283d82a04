package client_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/wire"
)

// backlog creates the group g of the topic t, with messages that are numbered from 0. It returns their IDs.
func backlog(t *testing.T, admin *api.Client, settings api.Settings, count int) (ids []string) {
	t.Helper()
	if _, err := admin.CreateGroup(t.Context(), "t", "g", wire.Start{}, settings); err != nil {
		t.Fatal(err)
	}
	messages := make([]api.Message, count)
	for i := range messages {
		messages[i].Body = []byte(strconv.Itoa(i))
	}
	for part := range slices.Chunk(messages, 100) {
		sent, _, err := admin.SendBatch(t.Context(), "t", part, api.Default)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range sent {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

func TestWhenAConsumerReceivesAhead(t *testing.T) {
	const jobs, slots = 400, 2
	for name, c := range map[string]struct {
		settings   api.Settings
		off, ahead bool
	}{
		"by default":     {ahead: true},
		"switched off":   {off: true},
		"fair":           {settings: api.Settings{"fair": true}},
		"priorities":     {settings: api.Settings{"priorities": true}},
		"few deliveries": {settings: api.Settings{"maxDeliveries": 4}},
	} {
		t.Run(name, func(t *testing.T) {
			n, _, admin := startNode(t)
			backlog(t, admin, c.settings, jobs)
			var ahead atomic.Bool
			worker := connect(t, client.Config{Servers: []string{proxy(t, n, func(r *http.Request) bool {
				if asked, _ := strconv.Atoi(r.Header.Get(wire.HeaderMaxMessages)); asked > slots || r.Header.Get(wire.HeaderReceiveAhead) != "" {
					ahead.Store(true)
				}
				return true
			})}})
			var running atomic.Int64
			var seen sync.Map
			var all sync.WaitGroup
			all.Add(jobs)
			stop := consume(t, worker, "t", client.ConsumeOptions{Concurrency: slots, NoReceiveAhead: c.off}, func(_ context.Context, d *client.Delivery) error {
				defer running.Add(-1)
				if _, again := seen.LoadOrStore(d.ID, true); running.Add(1) > slots || again || d.Attempt != 1 {
					t.Errorf("job %s: attempt %d, repeated %v, %d running", d.Body, d.Attempt, again, running.Load())
				}
				all.Done()
				return nil
			})
			all.Wait()
			stop()
			if ahead.Load() != c.ahead {
				t.Errorf("received ahead: %v", ahead.Load())
			}
		})
	}
}

// blockWithBuffer runs a consumer with one slot until a job has a leased message behind it, and returns that job's number.
// The job runs until release is called. started gets the number of each job.
func blockWithBuffer(t *testing.T, c *client.Client, ids []string) (blocker int, release, stop func(), started chan int) {
	blocked, released, once := make(chan int), make(chan struct{}), false
	seen := make([]bool, len(ids)+1)
	started = make(chan int, len(ids))
	stop = consume(t, c, "t", client.ConsumeOptions{}, func(ctx context.Context, d *client.Delivery) error {
		i, _ := strconv.Atoi(string(d.Body))
		started <- i
		seen[i] = true
		if once || seen[i+1] {
			return nil
		}
		if s, err := c.Status(ctx, "t", ids[min(i+1, len(ids)-1)], "g"); err == nil && s.State == "leased" {
			once = true
			blocked <- i
			<-released
		}
		return nil
	})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	blocker = <-blocked
	if blocker == len(ids)-1 {
		t.Fatal("the consumer has never received ahead")
	}
	return blocker, release, stop, started
}

func TestABusyConsumerReturnsItsBuffer(t *testing.T) {
	_, c, admin := startNode(t)
	ids := backlog(t, admin, nil, 1000)
	blocker, release, stop, _ := blockWithBuffer(t, c, ids)
	defer stop()
	defer release()
	if err := testenv.Poll(30*time.Second, func() error {
		s, err := c.Status(t.Context(), "t", ids[blocker+1], "g")
		if err == nil && s.State != "ready" {
			err = fmt.Errorf("the buffered message is %s", s.State)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	response, err := admin.Receive(t.Context(), "t", "g", api.ReceiveOptions{Max: 100})
	if err != nil {
		t.Fatal(err)
	}
	got, err := response.All()
	if !slices.ContainsFunc(got, func(d *api.Delivery) bool { return d.ID == ids[blocker+1] && d.Count == 1 }) {
		t.Errorf("another consumer got %d messages and %v, but not the first delivery of job %d", len(got), err, blocker+1)
	}
}

func TestOneHandlerHasOneReceiveInFlight(t *testing.T) {
	n, _, admin := startNode(t)
	ids := backlog(t, admin, nil, 2000)
	var receives, most atomic.Int64
	target, _ := url.Parse(n.URL())
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.Transport = &http.Transport{DisableKeepAlives: true}
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(wire.HeaderReceiveAhead) == "" {
			forward.ServeHTTP(w, r)
			return
		}
		most.Store(max(most.Load(), receives.Add(1)))
		response := httptest.NewRecorder()
		forward.ServeHTTP(response, r)
		receives.Add(-1)
		maps.Copy(w.Header(), response.Header())
		w.WriteHeader(response.Code)
		w.Write(response.Body.Bytes())
	}))
	defer web.Close()
	var all sync.WaitGroup
	all.Add(len(ids))
	stop := consume(t, connect(t, client.Config{Servers: []string{web.URL}}), "t", client.ConsumeOptions{}, func(context.Context, *client.Delivery) error {
		all.Done()
		return nil
	})
	all.Wait()
	stop()
	if most.Load() != 1 {
		t.Errorf("%d receives were in flight at once, and could overtake each other", most.Load())
	}
}

func TestACancelledJobDoesNotStartFromTheBuffer(t *testing.T) {
	_, c, admin := startNode(t)
	ids := backlog(t, admin, nil, 1000)
	blocker, release, stop, started := blockWithBuffer(t, c, ids)
	defer stop()
	err := admin.CancelJob(t.Context(), "t", "g", ids[blocker+1])
	release()
	if err != nil {
		t.Fatal(err)
	}
	for range len(ids) - 1 {
		if i := <-started; i == blocker+1 {
			t.Fatal("the cancelled job has started")
		}
	}
}
