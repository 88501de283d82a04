package keyed

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/proto"
)

type fixture struct {
	*topictest.Log
	gs      *group.Set
	g       *group.Group
	rebuild bool
}

// run runs a test on a group with one message for each letter of keys: once with one index, and
// once with a new index for each receive.
func run(t *testing.T, s proto.GroupSettings, keys string, test func(*fixture)) {
	for _, rebuild := range []bool{false, true} {
		t.Run(fmt.Sprintf("rebuild=%t", rebuild), func(t *testing.T) {
			f := &fixture{Log: topictest.New(t), rebuild: rebuild}
			for _, key := range keys {
				f.Publish(topic.Message{Key: proto.HashedKey(key) << 1})
			}
			f.gs = group.NewSet(f.Topics, func(string) bool { return false })
			f.gs.Reset()
			f.g, _ = f.gs.Ensure(f.Topic, []byte("g"), false)
			_, err := f.g.Configure(&s, nil, false)
			f.Must(err)
			test(f)
		})
	}
}

// receive leases messages one by one for a minute, until none is left, and returns their offsets.
func (f *fixture) receive() (offs []uint64) {
	for {
		if f.rebuild {
			f.g.Keys.DropIndexes()
		}
		v := &proto.ReceiveView{Max: 1, Visibility: 60_000}
		ds, err := Receive(f.gs, f.g, v, nil, 1, &proto.ReplyBudget{Left: proto.AnswerBytes}, new(f.g.SkipBudget()))
		f.Must(err)
		if len(ds) == 0 {
			return offs
		}
		offs = append(offs, ds[0].Receipt.Offset)
	}
}

func (f *fixture) acknowledge(off uint64) { f.g.Leases.Acknowledge(off, f.g.Unacked.Find(off)) }

func TestOrderedKeyWaitsForItsEarlierMessage(t *testing.T) {
	run(t, proto.GroupSettings{Ordered: true}, "aabb", func(f *fixture) {
		f.Want("at first", f.receive(), "[0 2]")
		f.g.Leases.Fail(0, f.g.Unacked.Find(0), f.Now()+1000, nil)
		f.acknowledge(2)
		f.Want("while a waits for its retry", f.receive(), "[3]")
		f.Advance(time.Second)
		f.Want("when the retry is due", f.receive(), "[0]")
		f.acknowledge(0)
		f.Want("after the retry", f.receive(), "[1]")
	})
}

func TestFairGroupAlternatesBetweenKeys(t *testing.T) {
	run(t, proto.GroupSettings{Fair: true}, "aaabbc", func(f *fixture) {
		f.Want("order", f.receive(), "[0 3 5 1 4 2]")
	})
}

func TestKeyConcurrencyLimitsTheLeasesOfEachKey(t *testing.T) {
	run(t, proto.GroupSettings{KeyConcurrency: 2}, "aaaab", func(f *fixture) {
		f.Want("at first", f.receive(), "[0 1 4]")
		f.acknowledge(1)
		f.Want("after an acknowledgement", f.receive(), "[2]")
	})
}

func TestDeletingALeasedMessageUnblocksItsKey(t *testing.T) {
	run(t, proto.GroupSettings{Ordered: true}, "aa", func(f *fixture) {
		f.Want("at first", f.receive(), "[0]")
		b, i := f.At(0)
		group.Deleting(f.Topic, b, i)
		f.Must(f.gs.RemoveEntry(f.Topic, b, i))
		f.Want("after the deletion", f.receive(), "[1]")
	})
}

func TestMessagesBeyondTheLookAheadWait(t *testing.T) {
	run(t, proto.GroupSettings{Ordered: true}, "aaab", func(f *fixture) {
		f.Store.Config.LookAhead = 3
		f.Want("at first", f.receive(), "[0]")
		f.acknowledge(0)
		f.Want("after an acknowledgement", f.receive(), "[1 3]")
	})
}
