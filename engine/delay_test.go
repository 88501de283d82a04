package engine

import (
	"bytes"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestDelaysWithoutCheckpoints: which delayed messages mature with which entry does not depend on whether checkpoints have taken the cancelled
// ones out of what is staged.
func TestDelaysWithoutCheckpoints(t *testing.T) {
	runs := 2
	if campaign() {
		runs = 300
	}
	first := testenv.Seed(t)
	for seed := first; seed < first+uint64(runs); seed++ {
		r := rand.New(rand.NewPCG(seed, 3))
		l, other := openTest(t, Options{}), openTest(t, Options{})
		var ids []proto.MessageID
		of := map[proto.MessageID]string{}
		apply := func(cmds ...proto.Command) {
			other.now = l.now
			got, want := l.apply(cmds...), other.apply(cmds...)
			for i := range got {
				if a, b := proto.AppendResult(nil, &got[i]), proto.AppendResult(nil, &want[i]); !bytes.Equal(a, b) {
					t.Fatalf("seed %d: %T %+v: %+v, without checkpoints %+v", seed, cmds[i], cmds[i], got[i], want[i])
				}
				if p, ok := cmds[i].(*proto.Publish); ok {
					for k := range p.Messages {
						id := got[i].Published.ID(k)
						ids, of[id] = append(ids, id), p.Topic
					}
				}
			}
			if r.IntN(3) == 0 && l.fullHash() != other.fullHash() {
				t.Fatalf("seed %d: another state without checkpoints after %T", seed, cmds[0])
			}
		}
		apply(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: uint32(1 + r.IntN(2))})
		for range 40 {
			var cmds []proto.Command
			for range 1 + r.IntN(4) {
				topic := []string{"a", "b"}[r.IntN(2)]
				switch n := r.IntN(40); {
				case n == 0:
					cmds = append(cmds, &proto.Purge{Topic: topic})
				case n == 1:
					cmds = append(cmds, &proto.TopicDelete{Topic: topic})
				case n == 2:
					cmds = append(cmds, &proto.StreamTrim{Key: topic, Trim: proto.Trim{By: proto.TrimMaxLen}})
				case n == 3 && l.e.Level() < feature.Max:
					cmds = append(cmds, &proto.Level{Level: feature.Max})
				case n < 16:
					p := &proto.Publish{Topic: topic, Messages: make([]proto.NewMessage, 1+r.IntN([]int{3, 700}[r.IntN(2)]))}
					delay := time.Duration(1+r.IntN(3)) * time.Second
					for i := range p.Messages {
						if r.IntN(10) == 0 {
							delay = time.Duration(1+r.IntN(3)) * time.Second
						}
						p.Messages[i] = proto.NewMessage{Delay: delay, Body: make([]byte, r.IntN(9))}
					}
					cmds = append(cmds, p)
				case len(ids) > 0:
					// Some in a row: runs are cut, and whole entries are cancelled.
					at := len(ids) - 1 - r.IntN(min(len(ids), 1000))
					cancel := r.IntN(4) > 0
					for _, id := range ids[at:min(len(ids), at+1+r.IntN([]int{10, 600}[r.IntN(2)]))] {
						cmds = append(cmds, &proto.Delayed{Topic: of[id], ID: id, Cancel: cancel, Delay: time.Duration(r.IntN(4)) * time.Second})
					}
				}
			}
			if len(cmds) == 0 {
				cmds = []proto.Command{&proto.Tick{}}
			}
			apply(cmds...)
			if r.IntN(3) == 0 {
				l.pass(time.Duration(r.IntN(1500)) * time.Millisecond)
			}
			switch r.IntN(6) {
			case 0, 1:
				l.checkpoint()
			case 2:
				l.close()
				l.open()
			}
		}
		l.close()
		other.close()
	}
}

// TestCancelledOneByOne: what came together with delays of its own can be cancelled message by message, without all of it being read for each.
func TestCancelledOneByOne(t *testing.T) {
	const many = 4000
	l := openTest(t, Options{})
	defer l.close()
	p := &proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, many)}
	for i := range p.Messages {
		p.Messages[i].Delay = time.Duration(many-i) * time.Second
	}
	published := l.apply(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Max}, p)[1].Published
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range many / 2 {
		cancel := &proto.Delayed{Topic: "t", ID: published.ID(2 * i), Cancel: true}
		want(t, "cancelled", l.do(cancel).Code, errs.OK)
		if i%1000 == 999 {
			l.checkpoint()
		}
		want(t, "cancelled again", l.do(cancel).Code, errs.MessageNotFound)
	}
	runtime.ReadMemStats(&after)
	if n := (after.TotalAlloc - before.TotalAlloc) / many; n > 100_000 {
		t.Errorf("a call takes %d bytes of memory", n)
	}
	l.pass(many * time.Second)
	for range many/limits.MaturePerEntryMax + 1 {
		l.do(&proto.Tick{})
	}
	want(t, "left", l.e.shard.Topics.ByName["t"].Next(), many/2)
}
