package network

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/cell/route"
)

// tokenNode is the applied state of a node with one shared table.
type tokenNode struct {
	*copies
	stored  atomic.Pointer[Copy]
	watches map[string]chan struct{}
}

func tokensAt(index uint64, names ...string) *Copy {
	c := &Copy{Stamp: Stamp{"root", index, index, 1}}
	for _, name := range names {
		c.Documents = append(c.Documents, proto.StoredDocument{Key: name})
	}
	return c
}

func newTokenNode(c *Copy) *tokenNode {
	n := &tokenNode{watches: map[string]chan struct{}{}}
	n.stored.Store(c)
	n.copies = newCopies([]string{"tokens"}, func(string) (*Copy, error) { return n.stored.Load(), nil },
		func(table string) <-chan struct{} {
			n.watches[table] = make(chan struct{}, 1)
			return n.watches[table]
		})
	return n
}

func TestNodeIsBehindUntilItHasReloadedALaterCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, reloads := newTokenNode(tokensAt(1, "admin", "old")), make(chan error)
		go n.enforce(t.Context(), func(context.Context) error { return <-reloads })
		expect := func(when string, behind bool) {
			t.Helper()
			time.Sleep(time.Hour)
			if n.behind.Load() != behind || n.current() == behind {
				t.Fatalf("%s: behind is %t", when, !behind)
			}
		}
		expect("at first", false)
		n.offer("tokens", tokensAt(2, "admin"))
		expect("after a heartbeat", true)
		n.stored.Store(n.unstored()["tokens"])
		syncutil.Signal(n.watches["tokens"])
		if stamps, _ := n.summary(); stamps["tokens"].Low != 2 || len(n.unstored()) > 0 {
			t.Fatalf("the next heartbeat has %v", stamps)
		}
		expect("once it is stored", true)
		reloads <- errors.New("no leader")
		expect("after a failed reload", true)
		reloads <- nil
		expect("after the reload", false)
	})
}

func TestEqualCopyKeepsOutAnEarlierOne(t *testing.T) {
	n := newTokenNode(tokensAt(1, "admin"))
	n.offer("tokens", tokensAt(3, "admin"))
	n.offer("tokens", tokensAt(2, "admin", "revoked"))
	if later := n.unstored()["tokens"]; later.Stamp.Low != 3 || !n.current() {
		t.Fatalf("the node waits for %+v", later)
	}
}

func TestCopyOfALaterRootSupersedes(t *testing.T) {
	c := Copy{Stamp: Stamp{"second", 5, 5, 2}}
	for old, want := range map[Stamp]bool{
		{}: true, {"first", 9, 9, 1}: true, {"third", 1, 1, 3}: false,
		{"second", 4, 5, 2}: true, {"second", 4, 6, 2}: false, {"second", 5, 5, 2}: false,
	} {
		if c.Supersedes(old) != want {
			t.Errorf("%v: want %t", old, want)
		}
	}
}

func TestEqualDigestDoesNotConfirmARevocation(t *testing.T) {
	at := func(index uint64) Status {
		return Status{Versioned: true, Digests: map[string]uint64{"tokens": 7}, Stamps: map[string]Stamp{"tokens": {"root", index, index, 1}}}
	}
	known := map[route.Cell]Status{route.Root: at(3), 1: at(1), 2: at(4)}
	for cell, want := range []bool{false, true, false} {
		if mayLack(known, route.Cell(cell), "tokens") != want {
			t.Errorf("cell %d: want %t", cell, want)
		}
	}
}
