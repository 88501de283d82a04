package delay

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

type fixture struct {
	*topictest.Log
	dq  *Set
	ids []proto.MessageID
}

// newFixture publishes a message for each delay, in seconds. All expire after a minute.
func newFixture(t *testing.T, delays ...int64) *fixture {
	f := &fixture{Log: topictest.New(t)}
	gs := group.NewSet(f.Topics, func(string) bool { return false })
	gs.Reset()
	f.dq = &Set{Store: f.Store, Topics: f.Topics, Groups: gs, ChangesMax: 2}
	f.dq.Reset()
	for _, d := range delays {
		m := f.Record(topic.Message{Due: f.Now() + 1000*d, Retention: 60})
		f.dq.Add(f.Topic, m)
		f.ids = append(f.ids, proto.MessageID{Index: f.Store.Index, Pos: m.Pos, Kind: proto.KindDelayed})
	}
	f.Write(func(batch lsm.Batch) {
		f.Topics.DrainDelayed(func(t *topic.Topic) { f.dq.PutRows(batch, t, f.Store.Entry) })
	})
	f.Advance(0)
	return f
}

// after advances the clock, and returns the numbers of the messages that join the log, in order.
func (f *fixture) after(d time.Duration) (due []uint32) {
	from := f.Topic.Next()
	f.Advance(d)
	f.Must(f.dq.PromoteDue())
	for off := from; off < f.Topic.Next(); off++ {
		b, i := f.At(off)
		due = append(due, b.ID(0, i).Pos)
	}
	return due
}

func (f *fixture) change(message int, c proto.Delayed) errs.Code {
	var res proto.Result
	c.Topic, c.ID = f.Topic.Name, f.ids[message]
	f.Must(f.dq.Change(&c, &res))
	return res.Code
}

// restart makes a checkpoint of the delayed messages, and loads it.
func (f *fixture) restart() {
	f.dq.BeginCheckpoint()
	f.Write(func(batch lsm.Batch) {
		s := &f.Store.State
		f.dq.Save(&store.CheckpointWriter{Batch: batch, Keys: f.Store.Layout, State: s, Previous: s})
		f.Must(f.dq.RemoveCancelledRows(batch, s))
	})
	f.dq.EndCheckpoint()
	f.dq.Reset()
	f.Must(f.dq.Load(f.Store.Scan))
}

func TestMessagesJoinTheLogInOrderOfDueTime(t *testing.T) {
	f := newFixture(t, 3, 1, 2, 1)
	f.Want("too early", f.after(999*time.Millisecond), "[]")
	f.Want("on time", f.after(time.Millisecond), "[1 3]")
	f.Want("still delayed", f.Topic.Delayed(), 2)
	f.Want("late", f.after(5*time.Second), "[2 0]")
}

func TestCancelAndRescheduleHoldWithAndWithoutARestart(t *testing.T) {
	for _, restart := range []bool{false, true} {
		f := newFixture(t, 2, 2, 2, 2)
		f.Want("cancel", f.change(0, proto.Delayed{Cancel: true}), errs.OK)
		f.Want("postpone", f.change(1, proto.Delayed{Delay: 3 * time.Second}), errs.OK)
		f.Want("bring forward", f.change(3, proto.Delayed{Delay: time.Second}), errs.OK)
		for _, want := range []string{"[3]", "[2]", "[1]"} {
			if restart {
				f.restart()
			}
			f.Want(fmt.Sprint("due with restart=", restart), f.after(time.Second), want)
		}
		f.Want("still delayed", f.Topic.Delayed(), 0)
	}
}

func TestImpossibleChangesAreRefused(t *testing.T) {
	f := newFixture(t, 1, 9, 9, 9)
	f.after(time.Second)
	later, cancel := proto.Delayed{Delay: 20 * time.Second}, proto.Delayed{Cancel: true}
	f.Want("already due", f.change(0, cancel), errs.Conflict)
	f.Want("beyond the longest delay", f.change(1, proto.Delayed{Delay: 367 * 24 * time.Hour}), errs.BadRequest)
	f.change(1, later)
	f.change(2, later)
	f.Want("over the limit", f.change(3, later), errs.Overloaded)
	f.Want("cancel at the limit", f.change(3, cancel), errs.OK)
	f.Want("cancel again", f.change(3, cancel), errs.MessageNotFound)
}

func TestMessageThatExpiresWhileDelayedIsLostWithoutPark(t *testing.T) {
	f := newFixture(t, 1, 2)
	g, _ := f.dq.Groups.Ensure(f.Topic, []byte("g"), false)
	g.Fold()
	_, _ = g.Configure(&proto.GroupSettings{Park: settings.Off}, nil, false)
	f.Want("due", f.after(time.Minute), "[]")
	lost, _ := g.At(f.Now()).Lost()
	f.Want("lost", proto.LossCounts(&lost)[proto.LostExpired], 2)
	f.Want("still delayed", f.Topic.Delayed(), 0)
}

func TestPurgedMessagesNeverBecomeDue(t *testing.T) {
	f := newFixture(t, 1, 2)
	f.Topics.Purge(f.Topic)
	f.Want("due", f.after(5*time.Second), "[]")
}
