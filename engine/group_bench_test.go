package engine

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

const benchBacklog = 1_000_000

// backlogBench is a group with a million messages to receive.
type backlogBench struct {
	b *testing.B
	*testLog
	index   uint64
	results []proto.Result
}

func newBacklogBench(b *testing.B) *backlogBench {
	x := &backlogBench{b: b, testLog: benchEngine(b)}
	x.applyEntry(entryOf(x.now, []proto.Command{&proto.Init{ClusterID: "c", Level: feature.Max}}))
	entry := publishEntry(x.now, 10_000, 16, 100)
	for range benchBacklog / 10_000 {
		x.applyEntry(entry)
	}
	return x
}

func (x *backlogBench) applyEntry(entry []byte) {
	x.index++
	var err error
	if x.results, err = x.e.Apply(x.index, 1, entry, x.results[:0], &x.fx); err != nil {
		x.b.Fatal(err)
	}
}

// round receives every message once and settles it. It reports the time for each message.
func (x *backlogBench) round(name string, settle proto.Settle) {
	began := time.Now()
	settle.Topic, settle.Group = "bench", "g"
	for left := benchBacklog; left > 0; left -= len(settle.Receipts) {
		x.applyEntry(entryOf(x.now, []proto.Command{&proto.Receive{Topic: "bench", Group: "g", Max: 500, Visibility: time.Minute}}))
		settle.Receipts = settle.Receipts[:0]
		for _, d := range x.results[0].Deliveries {
			settle.Receipts = append(settle.Receipts, d.Receipt)
		}
		if len(settle.Receipts) == 0 {
			x.b.Fatalf("%d messages are missing: %v", left, x.results[0].Code)
		}
		x.applyEntry(entryOf(x.now, []proto.Command{&settle}))
		x.pass(time.Millisecond)
	}
	x.b.ReportMetric(float64(time.Since(began).Nanoseconds())/benchBacklog, "ns/"+name)
}

func liveHeap() float64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}

// BenchmarkDrain receives and acknowledges a million messages.
func BenchmarkDrain(b *testing.B) {
	for b.Loop() {
		x := newBacklogBench(b)
		x.round("message", proto.Settle{Op: proto.Acknowledge})
		x.close()
	}
}

// BenchmarkMillionRetries fails a million messages twice, and then acknowledges them. Most are paged out meanwhile.
func BenchmarkMillionRetries(b *testing.B) {
	for b.Loop() {
		x := newBacklogBench(b)
		before := liveHeap()
		for _, name := range []string{"failure", "retry"} {
			x.round(name, proto.Settle{Op: proto.Release, Visibility: time.Minute})
			x.checkpoint()
			x.pass(2 * time.Minute)
		}
		b.ReportMetric((liveHeap()-before)/benchBacklog, "B/waiting")
		x.round("success", proto.Settle{Op: proto.Acknowledge})
		x.close()
	}
}

// BenchmarkIdleGroups measures the memory of a group without messages.
func BenchmarkIdleGroups(b *testing.B) {
	const topics, groups = 100, 100
	for b.Loop() {
		l := benchEngine(b)
		l.apply(&proto.Init{ClusterID: "c", Level: feature.Max})
		before := liveHeap()
		for i := range topics {
			var create []proto.Command
			for k := range groups {
				create = append(create, &proto.Receive{Topic: fmt.Sprint(i), Group: fmt.Sprint(k), Max: 1, Visibility: time.Second})
			}
			l.apply(create...)
		}
		b.ReportMetric((liveHeap()-before)/(topics*groups), "B/group")
		l.close()
	}
}
