package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// keyNode takes publishes and remembers their keys.
type keyNode struct {
	mu   sync.Mutex
	keys []string
}

func (n *keyNode) Submit(p raft.Proposal, done func(raft.Reply, error)) {
	go func() { done(n.Propose(context.Background(), p)) }()
}

func (n *keyNode) Propose(_ context.Context, p raft.Proposal) (raft.Reply, error) {
	c, err := proto.DecodeCommand(p.Command)
	if err != nil {
		return raft.Reply{}, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, m := range c.(*proto.Publish).Messages {
		n.keys = append(n.keys, m.Key)
	}
	return raft.Reply{}, nil
}

// TestKeyedWorkload: each message has a key that no other one has, in batches as well, and in a run with another seed.
func TestKeyedWorkload(t *testing.T) {
	n := &keyNode{}
	for seed := range uint64(2) {
		w := Workload{Topic: "t", Publishers: 3, Size: 16, Batch: 7, Messages: 200, Retention: time.Minute, Keyed: true, Seed: seed}
		d := &NodeDriver{Node: n, Workload: w}
		d.Prepare()
		if _, err := Run(t.Context(), w, d, Hooks{}); err != nil {
			t.Fatal(err)
		}
	}
	if len(n.keys) < 400 {
		t.Fatalf("%d messages", len(n.keys))
	}
	slices.Sort(n.keys)
	if all := len(n.keys); len(slices.Compact(n.keys)) != all || slices.Contains(n.keys, keyPlaceholder) || slices.Contains(n.keys, "") {
		t.Errorf("%d messages have %d keys", all, len(slices.Compact(n.keys)))
	}
}

// TestKeyedRequests: over HTTP, too, each message has a key that no other one has.
func TestKeyedRequests(t *testing.T) {
	for _, batch := range []int{1, 3} {
		var mu sync.Mutex
		keys := map[string]int{}
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, err := io.ReadAll(r.Body)
			if err != nil {
				t.Error(err)
			}
			mu.Lock()
			defer mu.Unlock()
			if batch == 1 {
				if len(body) != 16 {
					t.Errorf("a body of %d bytes", len(body))
				}
				keys[r.Header.Get(wire.HeaderIdempotencyKey)]++
			}
			for rest := body; batch > 1 && len(rest) > 0; {
				var head []byte
				if head, _, rest, err = wire.NextFrame(rest); err != nil {
					t.Error(err)
					return
				}
				keys[string(headLine(head, wire.HeaderIdempotencyKey))]++
			}
			w.WriteHeader(http.StatusCreated)
		}))
		w := Workload{Topic: "t", Publishers: 3, Size: 16, Batch: batch, Messages: 60, Retention: time.Minute, Keyed: true}
		if _, err := runPrepared(t.Context(), w, &HTTPDriver{Addrs: []string{server.Listener.Addr().String()}, Workload: w}, Hooks{}); err != nil {
			t.Fatal(err)
		}
		server.Close()
		for key, n := range keys {
			if n > 1 || len(key) != len(keyPlaceholder) || key == keyPlaceholder {
				t.Errorf("batches of %d: key %q came %d times", batch, key, n)
			}
		}
		if len(keys) < 60 {
			t.Errorf("batches of %d: %d keys", batch, len(keys))
		}
	}
}

// TestQueueReport: what a report says for people and for programs.
func TestQueueReport(t *testing.T) {
	r := &QueueReport{Command: "tercet bench x", Idle: 1 << 20, Peak: 3 << 20, Added: 2 << 20, Rows: []QueueRow{
		{Name: "without", Messages: 1000, Elapsed: time.Second, PerSecond: 1000},
		{Name: "with", Messages: 900, Elapsed: time.Second, PerSecond: 900, Ratio: 0.9, Latency: &Percentiles{Count: 1, P50: 1500, P99: 2500}, Failed: map[string]int64{"overloaded": 3}},
	}}
	var b bytes.Buffer
	if err := r.Text(&b); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"tercet bench x", "1 000 messages in 1s, 1 000/s", "p50 1.50 ms, p99 2.50 ms", "0.90 × the row above", "3 failed with overloaded", "largest increase 2 MiB"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("%q is not in\n%s", want, b.String())
		}
	}
	text, err := json.Marshal(r)
	var again QueueReport
	if err != nil || json.Unmarshal(text, &again) != nil || len(again.Rows) != 2 || again.Rows[1].Latency.P99 != 2500 {
		t.Errorf("%s, %v", text, err)
	}
}
