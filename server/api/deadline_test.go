package api

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// cutOff is a node without a quorum.
var cutOff = fakeNode{unready: true, takes: holdMax, refusal: "no_leader"}

func TestConcurrentSendsWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		batcher := NewBatcher((&fakeNodes{a: cutOff, b: cutOff}).client(t), Default)
		var all sync.WaitGroup
		for range 50 {
			all.Go(func() {
				began := time.Now()
				_, err := batcher.Send(t.Context(), "t", Message{Key: "k"})
				if took := time.Since(began); err == nil || took < holdMax || took > holdMax+2*refusalGrace {
					t.Errorf("%v after %v", err, took)
				}
			})
		}
		all.Wait()
	})
}

func TestTimeoutGivesTheReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hanging := fakeNode{unready: true, takes: never}
		_, _, err := (&fakeNodes{a: hanging, b: hanging}).client(t).Send(t.Context(), "t", Message{Key: "k"}, Default)
		if e, ok := errors.AsType[*Error](err); !ok || e.Outcome != errs.Unknown || !strings.Contains(e.Error(), "no quorum") {
			t.Error(err)
		}
	})
}

// Such a request cannot be copied, so its wait at one node must not use up its retries.
func TestSendWithoutAKeyOutlastsANodeThatIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if id, _, err := (&fakeNodes{a: cutOff}).client(t).Send(t.Context(), "t", Message{}, Default); id != "b" {
			t.Errorf("%q, %v", id, err)
		}
	})
}

func TestCopiesDoNotDelayTheFailoverToAnotherRegion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := &fakeNodes{a: fakeNode{silent: true, takes: never}}
		c, err := New(Options{Servers: []string{"a", "a", "a"}, Region: "home", Failover: []string{"b"}, Transport: nodes})
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		if id, _, err := c.Send(t.Context(), "t", Message{Key: "k"}, Default); id != "b" || time.Since(began) > 8*time.Second {
			t.Errorf("%q, %v after %v", id, err, time.Since(began))
		}
		c.Close()
		time.Sleep(time.Minute) // for the probes
	})
}

// The time in which it has waited for a message does not use up its retries.
func TestLongPollIsRetriedAfterAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := &fakeNodes{a: fakeNode{unready: true, takes: 18 * time.Second, refusal: "not_leader"}, b: fakeNode{unready: true}}
		d, err := nodes.client(t).Receive(t.Context(), "t", "g", ReceiveOptions{Wait: 20 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		d.Close()
	})
}

func TestSlowUploadIsNoStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := &fakeNodes{a: fakeNode{readEvery: 2 * time.Second}}
		id, _, err := nodes.client(t).Send(t.Context(), "t", Message{Key: "k", Body: make([]byte, 20<<20)}, Default)
		if id != "a" || len(nodes.b.requests) > 0 {
			t.Errorf("%q, %v after %d copies", id, err, len(nodes.b.requests))
		}
	})
}

func TestPollOnADeadConnection(t *testing.T) {
	const wait = time.Minute
	for name, c := range map[string]struct {
		a     fakeNode
		took  time.Duration
		fails bool
	}{
		"a long poll is none":    {a: fakeNode{takes: wait}, took: wait},
		"before the response":    {a: fakeNode{takes: never}, took: wait + pollStallAfter},
		"in the response's body": {a: fakeNode{stalling: true}, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				d, err := (&fakeNodes{a: c.a}).client(t).Receive(t.Context(), "t", "g", ReceiveOptions{Wait: wait})
				if took := time.Since(began); err != nil || took != c.took {
					t.Fatalf("%v after %v", err, took)
				}
				defer d.Close()
				if !c.fails {
					return
				}
				time.Sleep(time.Hour) // a slow caller is not the node's fault
				began = time.Now()
				if _, err := d.All(); err == nil || time.Since(began) < wait {
					t.Errorf("%v after %v", err, time.Since(began))
				}
			})
		})
	}
}

// After a firewall has forgotten every connection, the copy must not take another dead one from the pool.
func TestAllConnectionsDie(t *testing.T) {
	t.Parallel()
	const connections = 8
	type born struct{}
	var generation atomic.Int32
	var arriving sync.WaitGroup
	arriving.Add(connections)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Context().Value(born{}) != generation.Load():
			<-r.Context().Done()
		case generation.Load() == 0 && r.Method == http.MethodPost:
			arriving.Done()
			arriving.Wait()
		}
		io.WriteString(w, `{"messageId":"m"}`)
	}))
	server.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, born{}, generation.Load())
	}
	server.Start()
	defer server.Close()
	c := newClient(t, 0, &scripted{Server: server})
	send := func() {
		if _, _, err := c.Send(t.Context(), "t", Message{Key: "k"}, Default); err != nil {
			t.Error(err)
		}
	}
	var all sync.WaitGroup
	for range connections {
		all.Go(send)
	}
	all.Wait()
	generation.Add(1)
	send()
}

// The retry begins a second before the deadline, and its upload advances less often than that.
func TestLateRetryHasTimeToUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := &fakeNodes{
			a: fakeNode{unready: true, takes: holdMax - time.Second, refusal: "no_leader"},
			b: fakeNode{unready: true, readEvery: 4 * time.Second, takes: time.Second},
		}
		id, _, err := nodes.client(t).Send(t.Context(), "t", Message{Key: "k", Body: make([]byte, 8<<20)}, Default)
		if id != "b" {
			t.Errorf("%q, %v", id, err)
		}
	})
}
