//go:build !portable

package compat

import (
	"errors"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// wantClosed checks that the node closes the connection, after pushing nothing but allowed.
func (k *conn) wantClosed(t *testing.T, allowed ...string) {
	t.Helper()
	k.nc.SetDeadline(time.Now().Add(harness.Patience(20 * time.Second)))
	for {
		got, err := k.reply()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil || !slices.Contains(allowed, got) {
			t.Fatalf("got %q, %v; want the connection closed", got, err)
		}
	}
}

var missedMetric = regexp.MustCompile(`tercet_compat_closed_total{.*reason="missed".*} (\d+)`)

func wantMissed(t *testing.T, want int, nodes ...*harness.Node) {
	t.Helper()
	for _, n := range nodes {
		metrics, err := n.Metrics()
		got := 0
		if m := missedMetric.FindStringSubmatch(metrics); m != nil {
			got, _ = strconv.Atoi(m[1])
		}
		if err != nil || got != want {
			t.Errorf("%s has counted %d disconnected subscribers, want %d (%v)", n.ID, got, want, err)
		}
	}
}

func startWithNetwork(t *testing.T) (*harness.Network, *harness.Cluster) {
	t.Parallel()
	network := harness.NewNetwork(t)
	c := network.NewCluster("m", harness.Options{})
	for _, n := range c.Nodes {
		network.Start(n)
	}
	c.WaitInSync(c.Zones()...)
	return network, c
}

// awaitDisconnection waits until one node has given up its connections to another, which are then beyond repair.
func awaitDisconnection(t *testing.T, from, to *harness.Node) {
	gaveUp := regexp.MustCompile(`cannot connect.*` + to.ID + `.*control.*timed out`)
	testenv.Until(t, from.ID+" to give up on "+to.ID, func() error {
		if log, err := os.ReadFile(from.Log); !gaveUp.Match(log) {
			return errors.Join(err, errNotYet)
		}
		return nil
	})
}

//tier:processes
func TestCutOffNodeClosesItsSubscribers(t *testing.T) {
	testenv.Integration(t)
	network, c := startWithNetwork(t)
	followers, leader := c.Followers()
	victim := followers[0]
	settled(t, leader.Valkey, "CONFIG SET notify-keyspace-events KA")
	others := []*conn{subscribe(t, leader), subscribe(t, followers[1])}
	channel, events, shard := subscribe(t, victim), dial(t, victim.Valkey), dial(t, victim.Valkey)
	events.must(t, "PSUBSCRIBE __keyspace@0__:*")
	shard.must(t, "SSUBSCRIBE s")
	tracking, bystander := dial(t, victim.Valkey), dial(t, victim.Valkey)
	for _, command := range []string{"HELLO 3", "CLIENT TRACKING ON", "GET k"} {
		tracking.must(t, command)
	}
	tracking.send("XREAD BLOCK 0 STREAMS none $")

	network.Partition(func(a, _ *harness.Node) bool { return a == victim })
	for _, k := range []*conn{channel, events, shard} {
		k.wantClosed(t)
	}
	tracking.wantClosed(t, "[invalidate nil]")
	wantMissed(t, 4, victim)
	bystander.must(t, "PING")

	// A client that subscribes again during the partition is closed when it ends, and gets no later message.
	awaitDisconnection(t, leader, victim)
	again := dial(t, victim.Valkey)
	again.must(t, "SUBSCRIBE c")
	settled(t, leader.Valkey, "PUBLISH c 1")
	network.Partition(nil)
	c.WaitInSync(c.Zones()...)
	settled(t, leader.Valkey, "PUBLISH c 2")
	again.wantClosed(t)
	wantMissed(t, 5, victim)
	settled(t, leader.Valkey, "PUBLISH c end")
	for _, k := range others {
		wantCounted(t, k.numbersUntilEnd(t), 2)
	}
	wantMissed(t, 0, leader, followers[1])
}

func TestNodesThatAreCutOffFromEachOtherKeepClosingTheirSubscribers(t *testing.T) {
	testenv.Integration(t)
	network, c := startWithNetwork(t)
	followers, leader := c.Followers()
	between := subscribe(t, leader)
	network.Partition(func(a, b *harness.Node) bool { return a == followers[0] && b == followers[1] })
	for range 2 {
		for _, k := range []*conn{subscribe(t, followers[0]), subscribe(t, followers[1])} {
			k.wantClosed(t)
		}
	}
	wantMissed(t, 2, followers...)
	between.must(t, "PING")
}

func TestRestartedPublisherReportsWhatItFailedToSend(t *testing.T) {
	testenv.Integration(t)
	network, c := startWithNetwork(t)
	followers, leader := c.Followers()
	sender := followers[0]
	subscribers := []*conn{subscribe(t, leader), subscribe(t, followers[1])}
	network.Partition(func(a, _ *harness.Node) bool { return a == sender })
	awaitDisconnection(t, sender, leader)
	awaitDisconnection(t, sender, followers[1])
	settled(t, sender.Valkey, "PUBLISH c 1")
	network.Kill(sender)
	network.Partition(nil)
	network.Start(sender)
	for _, k := range subscribers {
		k.wantClosed(t)
	}
	wantMissed(t, 1, leader, followers[1])
}

func TestFaultsOfOtherNodesCloseNoSubscriber(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	followers, first := c.Followers()
	subscribers := []*conn{subscribe(t, followers[0]), subscribe(t, followers[1])}
	transfer := func(to *harness.Node) {
		c.WaitInSync(c.Zones()...)
		run(t, "", nil, harness.Binary(t), "cluster", "transfer", to.ID, "--server", to.URL())
	}
	around := func(event func()) {
		t.Helper()
		total := runAround(t, followers, publishNext, func() {
			for _, n := range followers {
				settled(t, n.Valkey, "PUBLISH other before")
			}
			event()
			for _, n := range followers {
				settled(t, n.Valkey, "PUBLISH other after")
			}
		})
		for _, k := range subscribers {
			wantCounted(t, k.numbersUntilEnd(t), total)
		}
		wantMissed(t, 0, followers...)
	}
	around(first.Kill)
	around(func() { first.Start(); transfer(first) })
	around(func() { transfer(followers[0]); transfer(first) })

	// A paused node looks like a dead host. Its own subscriber misses the plain messages.
	own := subscribe(t, first)
	around(func() {
		first.Pause()
		for _, n := range followers {
			awaitDisconnection(t, n, first)
		}
	})
	first.Resume()
	own.nc.SetDeadline(time.Now().Add(patience))
	if _, err := io.Copy(io.Discard, own.r); err != nil {
		t.Errorf("the subscriber of the paused node: %v", err)
	}
	around(func() { c.WaitInSync(c.Zones()...) })
}
