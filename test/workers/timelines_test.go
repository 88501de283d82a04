package workers

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
	"tercet.dev/tercet/test/harness"
)

// A sendTimeline is one of the "sends" in clients/testdata/timelines.json.
type sendTimeline struct {
	Name, Result, Error string
	Nodes               []struct {
		Ready    *bool
		Requests []string
	}
	Requests       []string
	AtLeastSeconds float64
}

// TestSendTimelines checks that all senders retry, copy and give up alike.
func TestSendTimelines(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	var file struct{ Sends []sendTimeline }
	data, err := os.ReadFile("../../clients/testdata/timelines.json")
	if err == nil {
		err = json.Unmarshal(data, &file)
	}
	if err != nil || len(file.Sends) == 0 {
		t.Fatalf("%d timelines: %v", len(file.Sends), err)
	}
	c := startCluster(t, harness.Options{Nodes: 1})
	senders := maps.Clone(implementations)
	senders["push-helper"] = func(t testing.TB) program { return sdkSender(t, "helper") }
	for name, prepare := range senders {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := prepare(t)
			var running sync.WaitGroup // they mostly wait
			defer running.Wait()
			for _, timeline := range file.Sends {
				running.Go(func() { t.Run(timeline.Name, func(t *testing.T) { timeline.run(newRig(t, c, p)) }) })
			}
		})
	}
}

func (timeline sendTimeline) run(r *rig) {
	var mu sync.Mutex
	var requests []string
	repeated := make(chan struct{})
	seen := make([]int, len(timeline.Nodes))
	r.interceptNodes(len(timeline.Nodes), func(q *request) {
		node := timeline.Nodes[q.node-1]
		if q.isProbe() && node.Ready != nil && !*node.Ready {
			if q.node > 1 {
				syncutil.Sleep(q.Context(), 3*time.Second) // so that it wins no race on a busy machine
			}
			http.Error(q.w, "no quorum", http.StatusServiceUnavailable)
			return
		}
		action := ""
		if q.op == opSend {
			name := string(rune('a' + q.node - 1))
			if q.Header.Get(cellhttp.HeaderFirstAttempt) != "" {
				name += " first"
			}
			mu.Lock()
			requests = append(requests, name)
			if len(requests) == 2 {
				close(repeated)
			}
			if i := seen[q.node-1]; i < len(node.Requests) {
				action = node.Requests[i]
			}
			seen[q.node-1]++
			mu.Unlock()
		}
		q.act(action, repeated)
	})
	send, began := r.startSender(), time.Now()
	err := send(0)
	took, result := time.Since(began), "stored"
	switch {
	case err == nil:
		r.expectStored(1)
	case strings.Contains(err.Error(), "unknown"):
		result = "unknown"
	default:
		result = "none"
	}
	mu.Lock()
	defer mu.Unlock()
	r.Logf("%v after %v", err, took)
	if result != timeline.Result || !strings.Contains(fmt.Sprint(err), timeline.Error) ||
		!slices.Equal(requests, timeline.Requests) || took.Seconds() < timeline.AtLeastSeconds {
		r.Errorf("the result is %s after the requests %q; want %+v", result, requests, timeline)
	}
}

// act does one of a node's "requests". repeated is closed once the second request has arrived.
func (q *request) act(action string, repeated <-chan struct{}) {
	var status int
	var code string
	fmt.Sscan(action, &status, &code)
	switch {
	case action == "hang":
		<-q.Context().Done()
	case action == "hold":
		syncutil.Sleep(q.Context(), 15*time.Second)
		q.refuse(http.StatusTooManyRequests, "no_leader", "no quorum")
	case action == "slow":
		select {
		case <-repeated:
			q.forward()
		case <-q.Context().Done():
		}
	case action == "close":
		q.disconnect()
	case code != "":
		q.refuse(status, code, code)
	case status != 0:
		q.page(status)
	default:
		q.forward()
	}
}

// refuse responds as a node does that has done nothing.
func (q *request) refuse(status int, code, text string) {
	q.w.Header().Set("Content-Type", wire.MediaJSON)
	q.w.WriteHeader(status)
	fmt.Fprintf(q.w, `{"error":%q,"code":%q,"outcome":"none"}`, text, code)
}
