//go:build integration && !portable

package memory

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// shrink lowers the leader's limit in steps, each to a little above its resident size. The kernel would refuse less, or kill the node.
func (l limited) shrink(from, to int64) {
	l.Helper()
	harness.Until(l.T, time.Minute, "the node to return memory", func() error {
		resident := l.statusMiB(l.cluster.Leader(), "RssAnon")
		from = max(to, min(from, resident+resident/8))
		l.resize(from, from)
		if from > to {
			return fmt.Errorf("%d MiB are resident, and %d held", resident, l.gaugeMiB("tercet_memory_held_bytes"))
		}
		return nil
	})
}

// The leader caches the log entries that the stopped node lacks.
func TestShrinkWhileANodeIsDown(t *testing.T) {
	l := start(t, 4096, 4096, 4096)
	followers, leader := l.cluster.Followers()
	followers[0].Stop()
	v := l.dial(leader)
	v.fillCaches()
	l.shrink(4096, 320)
	v.awaitNewTopic()
	followers[0].Start()
	l.cluster.WaitInSync(l.cluster.Zones()...)
	l.cluster.EqualHashes()
}

func TestShrinkWithPagedState(t *testing.T) {
	const groups, entries = 100, 10_000
	q := start(t, 4096).newQueue(4, `{"ordered":true}`)
	q.publish(300_000, withKey)
	v := q.dial(q.cluster.Leader())
	v.fill(entries, func(int) []string { return []string{"XADD", "s", "*", "f", "v"} })
	for g := range groups {
		v.want("+OK", "XGROUP", "CREATE", "s", strconv.Itoa(g), "0")
		v.want("*1", "XREADGROUP", "GROUP", strconv.Itoa(g), "c", "COUNT", strconv.Itoa(entries), "STREAMS", "s", ">")
	}
	q.shrink(4096, 320)
	v.awaitNewTopic()
	q.consume(2000, false)
	v.want(fmt.Sprint(":", entries), "XGROUP", "DELCONSUMER", "s", "0", "c")
	t.Log(q.gaugeMiB("tercet_memory_held_bytes"), "MiB held,", q.gaugeMiB("go_memstats_heap_alloc_bytes"), "in the heap")
	if q.gaugeMiB("tercet_spill_bytes") == 0 {
		t.Error("the indexes have stayed in memory")
	}
}
