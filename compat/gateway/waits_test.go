package gateway

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestManyTopics has more topics waited for, and published to with a wait for replicas, than the gateway has connections for.
func TestManyTopics(t *testing.T) {
	testenv.Integration(t)
	const topics = 6
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}})
	a.g.waits.slots, a.g.batchers.keep = make(chan struct{}, 2), 1
	received := make(chan []message)
	for i := range topics {
		go func() { received <- a.receive("waited"+strconv.Itoa(i), "g", "Tercet-Wait-Seconds", "60") }()
	}
	testenv.Until(t, "the receives to wait", func() error {
		a.g.waits.mu.Lock()
		defer a.g.waits.mu.Unlock()
		if n := len(a.g.waits.byTopic); n < topics {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	for i := range topics {
		a.send("published"+strconv.Itoa(i), "x", "Tercet-Durability", "all")
	}
	clients := r.Do("CLIENT", "LIST")
	if watching := strings.Count(clients, "cmd=xread"); watching > 2 {
		t.Errorf("%d connections watch topics:\n%s", watching, clients)
	}
	for i := range topics {
		a.send("waited"+strconv.Itoa(i), "x")
	}
	for range topics {
		if ms := <-received; len(ms) != 1 {
			t.Errorf("a receive that waited was given %+v", ms)
		}
	}
}

// TestWaitingKeepsItsConnection has a consumer wait for one message after the other.
func TestWaitingKeepsItsConnection(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}})
	c := r.Client()
	made := func() int {
		info, err := c.Do(t.Context(), c.B().Info().Section("stats").Build()).ToString()
		if err != nil {
			t.Fatal(err)
		}
		n, _ := strconv.Atoi(parseInfo(info)["total_connections_received"])
		return n
	}
	one := func() {
		received := make(chan []message)
		go func() { received <- a.receive("t", "g", "Tercet-Wait-Seconds", "60") }()
		testenv.Until(t, "the receive to wait", func() error {
			a.g.waits.mu.Lock()
			defer a.g.waits.mu.Unlock()
			if w := a.g.waits.byTopic["t"]; w == nil || len(w.waiting) == 0 {
				return errors.New("it does not")
			}
			return nil
		})
		a.send("t", "x")
		if ms := <-received; len(ms) != 1 {
			t.Fatalf("received %+v", ms)
		}
	}
	one()
	before := made()
	for range 10 {
		one()
	}
	if n := made() - before; n > 2 {
		t.Errorf("%d connections were made for ten messages", n)
	}
}
