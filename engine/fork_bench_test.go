package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// openStreamOf returns an engine whose stream "s" has n entries.
func openStreamOf(b *testing.B, n int) *testLog {
	l := openTest(b, Options{})
	b.Cleanup(l.close)
	l.apply(&proto.Level{Level: feature.Level4})
	for range n / 1000 {
		l.apply(&proto.Publish{Topic: "s", Messages: make([]proto.NewMessage, 1000)})
	}
	return l
}

// benchmarkSpeculation measures a transaction with one request, which makes its own fork.
func benchmarkSpeculation(b *testing.B, l *testLog, cmds ...proto.Command) {
	b.ReportAllocs()
	for b.Loop() {
		s := l.e.BeginTransaction(l.now)
		for _, c := range cmds {
			if res, err := s.Apply(c); err != nil || res.Code != errs.OK {
				b.Fatal(res.Code, err)
			}
		}
		if _, _, err := s.Commands(); err != nil {
			b.Fatal(err)
		}
		s.Close()
	}
}

// BenchmarkScriptAdd is what BullMQ does in nearly every script.
func BenchmarkScriptAdd(b *testing.B) {
	for _, n := range []int{1000, 1_000_000} {
		l := openStreamOf(b, n)
		add := &proto.StreamAdd{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: uint64(n), Approx: true}, Fields: fieldsOf("event", "completed", "jobId", "1")}
		b.Run(fmt.Sprint("entries=", n), func(b *testing.B) { benchmarkSpeculation(b, l, add) })
		if n == 1000 {
			hundred := make([]proto.Command, 100)
			for i := range hundred {
				hundred[i] = add
			}
			b.Run("hundred adds", func(b *testing.B) { benchmarkSpeculation(b, l, hundred...) })
		}
	}
}

// BenchmarkScriptAck acknowledges one of many pending entries, which a Valkey consumer or HTTP consumers hold.
func BenchmarkScriptAck(b *testing.B) {
	for _, n := range []int{1000, 100_000} {
		for _, http := range []bool{false, true} {
			b.Run(fmt.Sprint("pending=", n, "/http=", http), func(b *testing.B) {
				l := openTest(b, Options{})
				defer l.close()
				l.apply(&proto.Level{Level: feature.Level4}, &proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
				var id proto.StreamID
				for range n / 1000 {
					publish, receive := &proto.Publish{Topic: "s", Messages: make([]proto.NewMessage, 1000)}, proto.Command(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}})
					if http {
						publish.Messages, receive = messages(24*time.Hour, make([]string, 1000)...), &proto.Receive{Topic: "s", Group: "g", Max: 1000, Visibility: time.Minute}
					}
					id = l.apply(publish, receive)[0].Published.Stream
				}
				benchmarkSpeculation(b, l, &proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{id}})
			})
		}
	}
}
