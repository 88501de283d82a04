package engine

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

var (
	keysLive      = flag.Int("keys", 1_000_000, "live idempotency keys of BenchmarkPublishKeys")
	delayedCount  = flag.Int("delayed", 100_000, "messages of BenchmarkDelayedMass; decision 20 speaks of a million")
	deployedCount = flag.Int("deployed", 200_000, "messages of BenchmarkDeploymentBehind; decision 23 speaks of ten million")
)

// TestDelayedMass (decision 20): many messages fall due within a minute, a million in a campaign. No entry makes more of them
// visible than it may, which bounds how long it takes, and they come in the order of their due times.
func TestDelayedMass(t *testing.T) {
	l := openTest(t, Options{FS: vfs.Default, Dir: t.TempDir()})
	defer l.close()
	count := 20_000
	if campaign() {
		count = 1_000_000
	}
	for i := 0; i < count; i += 100 {
		p := &proto.Publish{Topic: fmt.Sprint("t", i/100%3)}
		for k := range 100 {
			p.Messages = append(p.Messages, proto.NewMessage{Body: []byte("x"), Retention: time.Hour, Delay: time.Duration(60+(i+k*601)%60) * time.Second})
		}
		l.apply(p)
	}
	l.checkpoint()
	seen := uint64(0)
	var took []time.Duration
	for l.now.Cluster < testStart.Cluster+121_000 {
		l.pass(time.Second)
		for {
			at, ok := l.e.NextTick()
			if !ok || at > l.now.Cluster {
				break
			}
			before, since := visible(l.e), time.Now()
			l.apply(&proto.Tick{})
			took = append(took, time.Since(since))
			n := visible(l.e) - before
			if n > limits.MaturePerEntryMax+100 {
				t.Fatalf("one entry made %d visible", n)
			}
			seen += n
		}
	}
	if seen != uint64(count) {
		t.Errorf("%d of %d are visible", seen, count)
	}
	slices.Sort(took)
	t.Logf("%d messages in %d entries: p50 %v, p99 %v, at most %v", count, len(took), took[len(took)/2], took[len(took)*99/100], took[len(took)-1])
	last := int64(0)
	for _, name := range order.SortedKeys(l.e.shard.Topics.ByName) {
		last = 0
		for off := uint64(0); off < l.e.shard.Topics.ByName[name].Next(); {
			b, _, err := l.e.shard.Topics.BlockAt(l.e.shard.Topics.ByName[name], nil, off)
			if err != nil {
				t.Fatal(err)
			}
			for i := range b.Refs {
				if b.Refs[i].Due < last {
					t.Fatalf("%d stands behind %d", b.Refs[i].Due, last)
				}
				last = b.Refs[i].Due
			}
			off = b.End()
		}
	}
}

func visible(e *Engine) uint64 {
	n := uint64(0)
	for _, t := range e.shard.Topics.ByName {
		n += t.Next()
	}
	return n
}

// BenchmarkDelayedMass measures the entries that make delayed messages visible, all of them due within one minute.
func BenchmarkDelayedMass(b *testing.B) {
	for range b.N {
		l := openTest(b, Options{FS: vfs.Default, Dir: b.TempDir()})
		for i := 0; i < *delayedCount; i += 100 {
			p := &proto.Publish{Topic: "t"}
			for k := range 100 {
				p.Messages = append(p.Messages, proto.NewMessage{Body: make([]byte, 100), Retention: time.Hour, Delay: time.Duration(60+(i/100+k)%60) * time.Second})
			}
			l.apply(p)
			l.entries = l.entries[:len(l.entries):len(l.entries)]
		}
		l.checkpoint()
		var took []time.Duration
		var total time.Duration
		for {
			at, ok := l.e.NextTick()
			if !ok {
				break
			}
			if at > l.now.Cluster {
				l.pass(time.Duration(at-l.now.Cluster) * time.Millisecond)
			}
			start := time.Now()
			l.apply(&proto.Tick{})
			took = append(took, time.Since(start))
			total += took[len(took)-1]
		}
		slices.Sort(took)
		n := len(took)
		for name, t := range map[string]time.Duration{"p50-ms/entry": took[n/2], "p99-ms/entry": took[n*99/100], "worst-ms/entry": took[n-1]} {
			b.ReportMetric(float64(t.Microseconds())/1000, name)
		}
		b.ReportMetric(float64(total.Microseconds())/float64(*delayedCount), "µs/message")
		b.ReportMetric(float64(n), "entries")
		l.close()
	}
}

// BenchmarkPublishKeys measures what an idempotency key costs beside many live ones, in entries as the coalescer makes them:
// of single publishes and of batches. Checkpoints are made as a node makes them, and count.
func BenchmarkPublishKeys(b *testing.B) {
	for _, batch := range []int{1, 100} {
		for _, keyed := range []bool{false, true} {
			b.Run(fmt.Sprintf("batch=%d/key=%v", batch, keyed), func(b *testing.B) {
				l := openTest(b, Options{FS: vfs.Default, Dir: b.TempDir()})
				defer l.close()
				serial, index := 0, uint64(0)
				var eb proto.EntryBuilder
				var cmd []byte
				publish := func(topic string, perEntry, batch, size int, keyed bool) {
					eb.Reset(1, l.now, perEntry*(size+64))
					for range perEntry / batch {
						p := &proto.Publish{Topic: topic}
						for range batch {
							serial++
							m := proto.NewMessage{Body: make([]byte, size), Retention: 24 * time.Hour}
							if keyed {
								m.Key = fmt.Sprint("key-", serial)
							}
							p.Messages = append(p.Messages, m)
						}
						cmd = p.AppendTo(cmd[:0])
						eb.Add(0, 0, 0, cmd)
					}
					entry := slices.Clone(eb.Bytes())
					b.StartTimer()
					index++
					if _, err := l.e.Apply(index, 1, entry, nil, &l.fx); err != nil {
						b.Fatal(err)
					}
					if l.e.NeedsCheckpoint() {
						l.checkpoint()
					}
					b.StopTimer()
				}
				for serial < *keysLive {
					publish("live", 1000, 100, 16, true)
				}
				l.checkpoint()
				b.ResetTimer()
				used, n := time.Duration(0), 0
				for range b.N {
					start := cpu(b)
					publish("t", 200, batch, 1024, keyed)
					used += cpu(b) - start
					n += 200
				}
				start := cpu(b)
				l.checkpoint()
				used += cpu(b) - start
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(n), "ns/message")
				b.ReportMetric(float64(used.Nanoseconds())/float64(n), "cpu-ns/message")
			})
		}
	}
}

// BenchmarkDeploymentBehind measures a receive for a deployment behind many messages of another.
func BenchmarkDeploymentBehind(b *testing.B) {
	for _, before := range []int{0, *deployedCount} {
		b.Run(fmt.Sprintf("before=%d", before), func(b *testing.B) {
			l := openTest(b, Options{FS: vfs.Default, Dir: b.TempDir()})
			defer l.close()
			for i := 0; i < before; i += 100 {
				l.apply(&proto.Publish{Topic: "t", Messages: deployed("x", 100)})
			}
			l.checkpoint()
			for b.Loop() {
				r := l.apply(&proto.Publish{Topic: "t", Messages: deployed("y", 1)}, &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Deployment: "y"})[1]
				if len(r.Deliveries) != 1 {
					b.Fatalf("received %+v", r)
				}
				l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{r.Deliveries[0].Receipt}})
			}
		})
	}
}
