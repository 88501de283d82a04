//go:build !portable

package compat

import (
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

const publishNext = "EVAL redis.call('publish','c',redis.call('incr','n')) 0"

func subscribe(t *testing.T, n *harness.Node) *conn {
	settled(t, n.Valkey, "GET n")
	k := dial(t, n.Valkey)
	k.must(t, "SUBSCRIBE c")
	return k
}

// numbersUntilEnd returns the messages that a subscriber gets before "end".
func (k *conn) numbersUntilEnd(t *testing.T) (numbers []int) {
	for {
		r, err := resptest.Read(k.r)
		if err != nil {
			t.Fatal(err)
		}
		n, err := strconv.Atoi(r.Items[2].Text)
		if err != nil {
			return numbers
		}
		numbers = append(numbers, n)
	}
}

// runAround runs a command like publishNext with three clients per node before, during and after an event. It returns the number of messages.
func runAround(t *testing.T, nodes []*harness.Node, command string, event func()) int {
	var done atomic.Int64
	var stop atomic.Bool
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop.Store(true)
	for _, n := range slices.Repeat(nodes, 3) {
		k := dial(t, n.Valkey)
		clients.Go(func() {
			for !stop.Load() {
				if r := k.pipelined(words(command)); len(r) == 1 && !failed(t, r[0]) {
					done.Add(1)
				}
			}
		})
	}
	more := func() {
		target := done.Load() + 200
		testenv.Until(t, "more messages", func() error {
			if done.Load() < target && !t.Failed() {
				return errNotYet
			}
			return nil
		})
	}
	more()
	event()
	more()
	stop.Store(true)
	clients.Wait()
	total, _ := strconv.Atoi(settled(t, nodes[0].Valkey, publishEnd))
	return total
}

const publishEnd = "EVAL redis.call('publish','c','end');return(redis.call('getdel','n')) 0"

func wantCounted(t *testing.T, numbers []int, total int) {
	t.Helper()
	for i, n := range numbers {
		if n != i+1 {
			t.Fatalf("message %d of %d is %d", i+1, total, n)
		}
	}
	if len(numbers) != total {
		t.Errorf("%d of %d messages", len(numbers), total)
	}
}

//tier:processes
func TestMessagesSurviveAFailoverAndAreNotReplayed(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	followers, leader := c.Followers()
	subscribers := []*conn{subscribe(t, followers[0]), subscribe(t, followers[1])}
	total := runAround(t, followers, publishNext, leader.Kill)
	for _, k := range subscribers {
		wantCounted(t, k.numbersUntilEnd(t), total)
	}

	// The old leader gets a subscriber before it can catch up.
	for _, n := range followers {
		n.Kill()
	}
	leader.Start()
	settled(t, leader.Valkey, "PING")
	late := dial(t, leader.Valkey)
	late.must(t, "SUBSCRIBE c")
	if got := settled(t, leader.Valkey, "PUBLISH c 1"); got != "1" {
		t.Errorf("PUBLISH without a quorum: %s", got)
	}
	// The node cannot tell whether the messages that it catches up on are older than the subscription.
	followers[0].Start()
	late.wantClosed(t, "[message c 1]")
}

func TestMessagesArriveOnceDuringAnUpgrade(t *testing.T) {
	testenv.Integration(t)
	for _, version := range []string{"0.11.0", "0.12.0"} {
		t.Run(version, func(t *testing.T) { upgradeUnderMessages(t, harness.BinaryOfRelease(t, version)) })
	}
}

func upgradeUnderMessages(t *testing.T, released string) {
	c := harness.Start(t, harness.Options{Binary: released})
	followers, leader := c.Followers()
	for i, n := range []*harness.Node{followers[0], leader, followers[1]} {
		n.Kill()
		n.Binary = harness.Binary(t)
		n.Start()
		n.WaitReady()
		c.WaitInSync(c.Zones()...)
		var subscribers []*conn
		for _, n := range c.Nodes {
			subscribers = append(subscribers, subscribe(t, n))
		}
		testenv.Until(t, "every node to reach the others", func() error {
			if slices.ContainsFunc(c.Nodes, func(n *harness.Node) bool { return settled(t, n.Valkey, "PUBSUB NUMSUB c") != "[c 3]" }) {
				return errNotYet
			}
			return nil
		})
		total := runAround(t, c.Nodes, publishNext, func() {
			client := n.NewClient()
			defer client.Close()
			testenv.Until(t, "finalize after the last node", func() error {
				if i == 2 && client.Do(t.Context(), "POST", "/v1/cluster/finalize", nil, nil).Status/100 != 2 {
					return errNotYet
				}
				return nil
			})
		})
		for _, k := range subscribers {
			wantCounted(t, slices.Sorted(slices.Values(k.numbersUntilEnd(t))), total)
			k.must(t, "UNSUBSCRIBE")
		}
	}
}
