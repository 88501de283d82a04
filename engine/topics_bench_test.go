package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

// BenchmarkManyTopics publishes entries of 200 messages of 100 bytes to random topics, with a
// checkpoint as often as messages of 1 KiB cause one.
func BenchmarkManyTopics(b *testing.B) {
	const perEntry, perCheckpoint = 200, 600
	for _, c := range []struct {
		topics     int
		deployment string
	}{{1, ""}, {10_000, ""}, {10_000, "d"}} {
		b.Run(fmt.Sprintf("%d/pinned=%t", c.topics, c.deployment != ""), func(b *testing.B) {
			l := benchEngine(b)
			index, random := uint64(0), rand.New(rand.NewPCG(1, 1))
			var res []proto.Result
			apply := func(entry []byte) {
				var err error
				index++
				if res, err = l.e.Apply(index, 1, entry, res[:0], &l.fx); err == nil && index%perCheckpoint == 0 {
					_, err = l.e.Checkpoint()
				}
				if err != nil {
					b.Fatal(err)
				}
			}
			entryOf := func(n int, command func() proto.Command) []byte {
				var eb proto.EntryBuilder
				eb.Reset(1, l.now, n*160)
				for range n {
					eb.Add(0, 0, 0, command().AppendTo(nil))
				}
				return eb.Bytes()
			}
			apply(entryOf(1, func() proto.Command { return &proto.Level{Level: feature.Max} }))
			messages := []proto.NewMessage{{Retention: time.Hour, Deployment: c.deployment, Body: make([]byte, 100)}}
			entries := make([][]byte, 500)
			for i := range entries {
				entries[i] = entryOf(perEntry, func() proto.Command {
					return &proto.Publish{Topic: fmt.Sprint("t", random.IntN(c.topics)), Messages: messages}
				})
			}
			b.ReportAllocs()
			start := cpu(b)
			for b.Loop() {
				apply(entries[index%uint64(len(entries))])
			}
			b.ReportMetric(float64((cpu(b)-start).Nanoseconds())/float64(b.N*perEntry), "cpu-ns/msg")
			if err := l.e.Close(); err != nil {
				b.Fatal(err)
			}
		})
	}
}
