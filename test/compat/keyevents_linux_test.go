//go:build !portable

package compat

import (
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

//tier:processes
func TestKeyEventsSurviveAFailoverAndAreNotReplayed(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	followers, leader := c.Followers()
	settled(t, followers[0].Valkey, "CONFIG SET notify-keyspace-events Egx")
	// Each number becomes a key that is deleted, so its event is that number.
	const deleteNext = "EVAL redis.call('set',redis.call('incr','n'),1);redis.call('del',redis.call('get','n')) 0"
	k := subscribe(t, followers[1])
	k.must(t, "SUBSCRIBE __keyevent@0__:del")
	total := runAround(t, followers, deleteNext, leader.Kill)
	wantCounted(t, k.numbersUntilEnd(t), total)

	// The old leader gets a subscriber before it can catch up. The others restart from a checkpoint and from the log.
	followers[0].Stop()
	followers[1].Kill()
	leader.Start()
	settled(t, leader.Valkey, "PING")
	late := dial(t, leader.Valkey)
	late.must(t, "PSUBSCRIBE __keyevent@0__:*")
	for _, n := range followers {
		n.Start()
	}
	c.WaitInSync(c.Zones()...)
	late.wantClosed(t) // its node cannot tell whether the events that it catches up on are older than the subscription
	var subscribers []*conn
	for _, n := range c.Nodes {
		k := subscribe(t, n)
		k.must(t, "PSUBSCRIBE __keyevent@0__:*")
		subscribers = append(subscribers, k)
	}
	settled(t, leader.Valkey, "SET timer 1 PX 20")
	for _, k := range subscribers {
		for _, event := range []string{"expire", "expired"} {
			if r, err := resptest.Read(k.r); err != nil || r.Items[2].Text != "__keyevent@0__:"+event || r.Items[3].Text != "timer" {
				t.Fatalf("got %v, %v; want %s of the timer", r, err, event)
			}
		}
	}
	c.EqualHashes()
}

// cpuTime returns the user and system time of all nodes so far.
func cpuTime(b *testing.B, c *harness.Cluster) (sum time.Duration) {
	for _, n := range c.Nodes {
		stat, err := os.ReadFile("/proc/" + strconv.Itoa(n.Process().PID) + "/stat")
		if err != nil {
			b.Fatal(err)
		}
		_, afterName, _ := strings.Cut(string(stat), ") ")
		for _, field := range strings.Fields(afterName)[11:13] {
			ticks, _ := strconv.Atoi(field)
			sum += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return sum
}

// BenchmarkKeyEvents runs SET at the leader with notifications off and with KEA in turn, while a follower has one subscriber of both
// channels. It reports medians: the ratio of the rates, and the CPU time of all nodes.
func BenchmarkKeyEvents(b *testing.B) {
	c := harness.Start(b, harness.Options{})
	followers, leader := c.Followers()
	admin, subscriber := resptest.Dial(b, leader.Valkey), resptest.Dial(b, followers[0].Valkey)
	subscriber.Do("PSUBSCRIBE", "__key*")
	go io.Copy(io.Discard, subscriber.In)
	host, port, _ := net.SplitHostPort(leader.Valkey)
	for _, load := range []struct{ depth, requests int }{{1, 10_000}, {16, 80_000}} {
		b.Run("pipeline="+strconv.Itoa(load.depth), func(b *testing.B) {
			figures := map[string][]float64{}
			run := func(flags, unit string) (seconds float64) {
				if r, err := admin.Do("CONFIG", "SET", "notify-keyspace-events", flags); r.Text != "OK" {
					b.Fatal(r.Text, err)
				}
				began, before := time.Now(), cpuTime(b, c)
				if out, err := exec.CommandContext(b.Context(), "valkey-benchmark", "-h", host, "-p", port, "-t", "set", "-r", "10000",
					"-n", strconv.Itoa(load.requests), "-P", strconv.Itoa(load.depth)).CombinedOutput(); err != nil {
					b.Fatalf("valkey-benchmark: %v: %s", err, out)
				}
				figures[unit] = append(figures[unit], float64((cpuTime(b, c)-before).Microseconds())/float64(load.requests))
				return time.Since(began).Seconds()
			}
			for b.Loop() {
				ratio := run("", "cpu-µs/SET-off") / run("KEA", "cpu-µs/SET-on")
				figures["rate-on/off"] = append(figures["rate-on/off"], ratio)
			}
			if r, _ := admin.Do("PUBSUB", "NUMPAT"); r.Text != "1" {
				b.Fatal("the subscriber was disconnected")
			}
			for unit, values := range figures {
				slices.Sort(values)
				b.ReportMetric(values[len(values)/2], unit)
			}
		})
	}
}
