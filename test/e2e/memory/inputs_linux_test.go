//go:build integration && !portable

package memory

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/sys/sockbuf"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

// gaugeMiB returns a metric of the leader.
func (l limited) gaugeMiB(name string) int64 {
	text, err := l.cluster.Leader().Metrics()
	l.must(err)
	_, rest, _ := strings.Cut(text, "\n"+name+" ")
	var bytes float64
	_, err = fmt.Sscan(rest, &bytes)
	l.must(err)
	return int64(bytes) / mib
}

// resize changes the leader's cgroup, and waits until the node has the wanted limit.
func (l limited) resize(cgroup, want int64) {
	l.Helper()
	l.cgroups[l.cluster.Leader().ID].LimitMemory(cgroup * mib)
	harness.Until(l.T, 5*time.Second, "the new limit", func() error {
		if got := l.gaugeMiB("tercet_memory_limit_bytes"); got != want {
			return fmt.Errorf("it is %d MiB", got)
		}
		return nil
	})
}

var script300MB = []string{"EVAL", "local t = {} for i = 1, 300 do t[i] = ('v'):rep(1e6 + i) end return #t", "0"}

func TestResizedContainer(t *testing.T) {
	l := start(t, 1024)
	v := l.dial(l.cluster.Leader())
	l.resize(256, 256)
	v.want("-OOM", script300MB...)
	l.resize(1024, 1024)
	v.want(":300", script300MB...)
}

func TestMemoryLimitFlag(t *testing.T) {
	l := startWith(t, []string{"--memory-limit", "256MiB"}, 2048)
	l.dial(l.cluster.Leader()).want("-OOM", script300MB...)
	l.resize(1024, 256)
}

// fillCaches writes 160 MB of keys, and reads them twice.
func (v valkey) fillCaches() {
	const keys = 10_000
	value := strings.Repeat("v", 16_000)
	v.fill(keys, func(i int) []string { return []string{"SET", strconv.Itoa(i), value} })
	const batch = 1000 // a node disconnects a client that falls 64 MiB behind its replies
	for first := 0; first < 2*keys; first += batch {
		v.fill(batch, func(i int) []string { return []string{"GET", strconv.Itoa((first + i) % keys)} })
	}
}

func (v valkey) awaitNewTopic() {
	v.Helper()
	harness.Until(v.T, 10*time.Second, "a new topic after the last checkpoint", func() error {
		if refusal := v.pipeline(1, func(int) []string { return []string{"XADD", "new", "*", "f", "v"} }); refusal != "" {
			return errors.New(refusal)
		}
		return nil
	})
}

func TestCachesGiveWayToACommand(t *testing.T) {
	l := startWith(t, []string{"--memory", "256MiB"}, 512)
	v := l.dial(l.cluster.Leader())
	v.fillCaches()
	v.want(":300", script300MB...)
}

// The groups and workers leave about 30 MiB below the threshold, and full caches take twice that.
func TestCachesGiveWayToTopics(t *testing.T) {
	l := startWith(t, []string{"--memory", "256MiB"}, 512)
	n, padding := l.cluster.Leader(), strings.Repeat("n", 16_000)
	v := l.dial(n)
	v.fill(5500, func(i int) []string {
		return []string{"XGROUP", "CREATE", fmt.Sprint("t", i%100), strconv.Itoa(i) + padding, "0", "MKSTREAM"}
	})
	for range 2000 {
		l.must(l.dial(n).conn.Send(resptest.Encode("BRPOP", "jobs", "0")))
	}
	v.fillCaches()
	v.awaitNewTopic()
	l.logPeaks(fmt.Sprint(l.gaugeMiB("tercet_memory_held_bytes"), " MiB held"))
}

// sendQueues returns the bytes that the kernel holds for the clients of a port, closed connections included.
func (l limited) sendQueues(addr string) (bytes int64) {
	table, err := os.ReadFile("/proc/net/tcp")
	l.must(err)
	port := fmt.Sprintf(":%04X", netip.MustParseAddrPort(addr).Port())
	for line := range strings.Lines(string(table)) {
		if f := strings.Fields(line); strings.HasSuffix(f[1], port) {
			n, err := strconv.ParseInt(f[4][:8], 16, 64)
			l.must(err)
			bytes += n
		}
	}
	return bytes
}

func TestStalledSubscribers(t *testing.T) {
	const stalled = 200
	l := start(t, 512)
	n, message := l.cluster.Leader(), strings.Repeat("m", 50_000)
	writer, reader := l.dial(n), l.dial(n)
	for range stalled {
		l.dial(n).want("*3", "SUBSCRIBE", "events")
	}
	reader.want("*3", "SUBSCRIBE", "events")
	var most int64
	for range 80 {
		writer.want(":", "PUBLISH", "events", message)
		_, err := resptest.Read(reader.conn.In)
		l.must(err)
		l.dial(n).want("+OK", "SET", "k", message)
		most = max(most, l.sendQueues(n.Valkey))
	}
	t.Logf("the sockets held up to %d MiB", most/mib)
	if most == 0 || most > stalled*2*sockbuf.UnsentMax {
		t.Fail()
	}
}

func TestStalledDownload(t *testing.T) {
	q := startQueue(t, 1, "{}")
	_, _, err := q.client.SendBatch(t.Context(), "t", []api.Message{{Body: make([]byte, 16*mib)}}, api.Default)
	q.must(err)
	_, err = q.client.Receive(t.Context(), "t", "0", api.ReceiveOptions{Max: 1})
	q.must(err)
	var last int64
	harness.Until(t, 10*time.Second, "the socket to fill", func() error {
		before := last
		last = q.sendQueues(strings.TrimPrefix(q.cluster.Leader().URL(), "http://"))
		if last == 0 || last != before {
			return fmt.Errorf("it holds %d bytes", last)
		}
		return nil
	})
	if last > 3*sockbuf.UnsentMax {
		t.Errorf("the socket holds %d bytes", last)
	}
}
