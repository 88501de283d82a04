package gateway

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestAcksTogether has acknowledgements gather that go to the upstream as one, each lease named twice, and one that never was:
// everybody hears of their own.
func TestAcksTogether(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	var scripts atomic.Int64
	f := newFront(t, r.Addr(), func(_ net.Conn, args []string) []string {
		if runsScript(args) {
			scripts.Add(1)
		}
		return args
	})
	a := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}})
	const messages = 30
	var receipts []string
	for i := range messages {
		a.send("t", fmt.Sprint(i))
	}
	for len(receipts) < messages {
		for _, m := range a.receive("t", "g", "Vqs-Max-Messages", "10") {
			receipts = append(receipts, m.Receipt)
		}
	}
	a.ack(204, "t", "g", receipts[0])
	again := a.call("DELETE", "/api/v3/topic/t/consumer/g/lease/"+receipts[0], "").status
	// A script seems to run, until all are there.
	line := ackKey{topic: "t", group: "g"}
	testenv.Until(t, "the line to be free", func() error {
		a.g.acks.mu.Lock()
		defer a.g.acks.mu.Unlock()
		if _, busy := a.g.acks.queues[line]; busy {
			return fmt.Errorf("it is not")
		}
		a.g.acks.queues[line] = nil
		return nil
	})
	statuses := make([][2]int, messages)
	var wg sync.WaitGroup
	for i, receipt := range receipts {
		for j := range 2 {
			wg.Go(func() {
				got, err := a.try(t.Context(), "DELETE", "/api/v3/topic/t/consumer/g/lease/"+receipt, "")
				if err != nil {
					t.Error(err)
				}
				statuses[i][j] = got.status
			})
		}
	}
	testenv.Until(t, "all acknowledgements", func() error {
		a.g.acks.mu.Lock()
		defer a.g.acks.mu.Unlock()
		if n := len(a.g.acks.queues[line]); n != 2*messages {
			return fmt.Errorf("%d are there", n)
		}
		return nil
	})
	before := scripts.Load()
	a.g.acks.next(line)
	wg.Wait()
	for i, got := range statuses {
		if want := [2]int{204, again}; i == 0 && got != [2]int{again, again} || i > 0 && got != want && got != [2]int{again, 204} {
			t.Errorf("lease %d: answered %v, want 204 and %d", i, got, again)
		}
	}
	if n := scripts.Load() - before; n != 1 {
		t.Errorf("%d scripts ran, want 1", n)
	}
	if keys := r.Do("KEYS", "{t}:tercet:group:*"); keys != "" {
		t.Errorf("the group is done, and there are still %s", keys)
	}
}

// TestAcksTime has acknowledgements go together of which one has no time left. It hears that its outcome is unknown, and the other one of its own.
func TestAcksTime(t *testing.T) {
	testenv.Integration(t)
	a := open(t, Options{Target: Target{Addr: redistest.Start(t).Addr()}})
	a.send("t", "x")
	receipt, err := proto.NewSealer(a.g.Secret()).ParseReceipt(a.one("t", "g", "x").Receipt)
	if err != nil {
		t.Fatal(err)
	}
	line := ackKey{topic: "t", group: "g"}
	a.g.acks.queues[line] = nil // a script seems to run
	settle := &proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{receipt}}
	late, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
	defer cancel()
	if _, err := a.g.acks.run(late, settle); errs.From(err).Code != errs.OutcomeUnknown {
		t.Errorf("an acknowledgement without time: %v", err)
	}
	got := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_, err := a.g.acks.run(ctx, settle)
		got <- err
	}()
	testenv.Until(t, "both", func() error {
		a.g.acks.mu.Lock()
		defer a.g.acks.mu.Unlock()
		if n := len(a.g.acks.queues[line]); n != 2 {
			return fmt.Errorf("%d are there", n)
		}
		return nil
	})
	a.g.acks.next(line)
	if err := <-got; err != nil {
		t.Errorf("an acknowledgement with time, beside one without: %v", err)
	}
}

// runsScript tells whether a command runs a script for somebody: not one of those by which gateways remove what has expired, which they run now and then.
func runsScript(args []string) bool {
	return strings.HasPrefix(strings.ToUpper(args[0]), "EVAL") &&
		!slices.ContainsFunc(args, func(a string) bool { return a == tasksKey || strings.HasSuffix(a, ":group::leases") })
}
