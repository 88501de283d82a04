package group

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

const visibility = 30_000

// fixture is a group that dead-letters after two deliveries. Its topic has six messages, of which
// it has leased the first.
type fixture struct {
	*topictest.Log
	gs *Set
	g  *Group
	k  *Consumer
}

func emptySet(ts *topic.Set) *Set {
	gs := NewSet(ts, func(string) bool { return false })
	gs.Reset()
	return gs
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Log: topictest.New(t)}
	f.Publish(make([]topic.Message, 6)...)
	f.gs = emptySet(f.Topics)
	f.g, _ = f.gs.Ensure(f.Topic, []byte("g"), false)
	_, err := f.gs.Configure(f.g, &proto.GroupSettings{MaxDeliveries: 2, Park: settings.On}, nil, false)
	f.Must(err)
	f.k, _ = f.gs.EnsureConsumer(f.g, "k")
	f.receive()
	return f
}

func (f *fixture) receive() {
	b, i := f.At(f.g.next)
	f.g.PassMessages(b, i+1)
	f.gs.DeliverNew(nil, f.g, b, i, visibility)
}

// reload saves what is marked as changed, and loads the group from the store.
func (f *fixture) reload() *Group {
	f.Write(f.gs.Save)
	f.gs.Pager.Saved()
	gs := emptySet(f.Reload())
	f.Must(gs.Load())
	return gs.All[0]
}

func (f *fixture) hash(g *Group) []byte { return Of(g.Topic).AppendHash(nil, f.Now(), bytes.Clone) }

type counts struct {
	inflight, unacknowledged, dead, owned int
	acknowledged, lost                    uint64
	retryDue                              bool
}

func (f *fixture) counts(g *Group) counts {
	g.Fold(f.Now(), FoldAll)
	_, retry := g.Retry()
	c := counts{inflight: g.inflight, unacknowledged: g.Unacked(), dead: g.deadLetters,
		acknowledged: g.acked, retryDue: retry != nil}
	for _, k := range g.Consumers {
		c.owned += k.pending
	}
	for _, n := range proto.LossCounts(&g.Lost) {
		c.lost += n
	}
	return c
}

// Each transition starts from a saved group, so the reloaded group differs if a dirty mark is
// missing.
func TestTransitionsKeepCountsTimersAndDirtyMarks(t *testing.T) {
	leased, due := counts{inflight: 1, unacknowledged: 1}, counts{unacknowledged: 1, retryDue: true}
	owned := counts{inflight: 1, unacknowledged: 1, owned: 1}
	nack := func(f *fixture, l *Lease, count uint32) { f.gs.ReleasePending(f.g, 0, l, count, proto.ParkReleased) }
	for _, c := range []struct {
		name   string
		want   counts
		change func(f *fixture, l *Lease)
	}{
		{"acknowledge", counts{acknowledged: 1}, func(f *fixture, l *Lease) { f.g.Acknowledge(0, l) }},
		{"XACK", counts{acknowledged: 1}, func(f *fixture, l *Lease) { f.gs.AcknowledgePending(f.g, 0, l) }},
		{"fail", due, func(f *fixture, l *Lease) { f.gs.FailDelivery(f.g, 0, l, f.Now(), []byte("why")) }},
		{"hand off", due, func(f *fixture, l *Lease) { f.g.HandOff(0, l, f.Now()) }},
		{"time out", due, func(f *fixture, _ *Lease) { f.Advance(visibility * time.Millisecond) }},
		{"allow takeover", leased, func(f *fixture, l *Lease) { f.g.AllowTakeOver(0, l) }},
		{"skip epochs", leased, func(f *fixture, _ *Lease) { f.gs.SkipEpochs() }},
		{"XCLAIM", owned, func(f *fixture, l *Lease) { f.gs.Claim(f.g, f.k, 0, l, f.Now(), 1) }},
		{"XNACK", due, func(f *fixture, l *Lease) { nack(f, l, 1) }},
		{"XNACK of the last delivery", counts{dead: 1}, func(f *fixture, l *Lease) { nack(f, l, 2) }},
		{"purge", counts{lost: 6}, func(f *fixture, _ *Lease) { f.gs.Purge(f.Topic) }},
		{"cancel a running lease", counts{inflight: 1, unacknowledged: 1, lost: 1}, func(f *fixture, l *Lease) { f.gs.Cancel(f.g, 0, l) }},
		{"cancel a Valkey consumer's entry", counts{lost: 1}, func(f *fixture, l *Lease) {
			f.gs.Claim(f.g, f.k, 0, l, f.Now(), 1)
			f.reload()
			f.gs.Cancel(f.g, 0, l)
		}},
		{"cancel an undelivered message", counts{inflight: 1, unacknowledged: 2, lost: 1}, func(f *fixture, _ *Lease) {
			b, i := f.At(5)
			f.gs.CancelUndelivered(f.g, b, i)
		}},
		{"snooze", counts{unacknowledged: 1}, func(f *fixture, l *Lease) { f.gs.Snooze(f.g, 0, l, f.Now()+1) }},
		{"retry now", due, func(f *fixture, l *Lease) {
			f.gs.FailDelivery(f.g, 0, l, f.Now()+1, []byte("why"))
			f.reload()
			f.gs.RetryNow(f.g, 0, l)
		}},
		{"extend", leased, func(f *fixture, l *Lease) {
			f.g.Extend(0, l, f.Now()+2*visibility)
			f.Advance(visibility * time.Millisecond)
		}},
		{"redrive", due, func(f *fixture, l *Lease) {
			nack(f, l, 2)
			f.reload()
			f.g.Redrive(0, l, f.Now())
		}},
		{"read a retry", owned, func(f *fixture, l *Lease) {
			nack(f, l, 0)
			f.gs.Fold(f.g)
			f.reload()
			off, l := f.g.Retry()
			b, i := f.At(off)
			f.gs.ReadRetry(f.g, f.k, b, i, l, false)
		}},
		{"force", counts{inflight: 2, unacknowledged: 2, owned: 1}, func(f *fixture, _ *Lease) {
			b, i := f.At(5)
			f.gs.ForcePending(f.g, f.k, b, i, 1)
		}},
		{"delete the owner", counts{lost: 1}, func(f *fixture, l *Lease) {
			f.gs.Claim(f.g, f.k, 0, l, f.Now(), 1)
			f.reload()
			f.gs.DeleteConsumer(f.g, f.k, false)
		}},
		{"seek to the start", counts{}, func(f *fixture, _ *Lease) {
			f.Must(f.gs.Seek(f.g, &proto.Start{Kind: proto.StartBeginning}, false))
		}},
		{"seek past a dead letter", counts{dead: 1, lost: 5}, func(f *fixture, l *Lease) {
			nack(f, l, 2)
			f.reload()
			f.Must(f.gs.Seek(f.g, &proto.Start{Kind: proto.StartEnd}, false))
		}},
	} {
		for _, evicted := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/evicted=%t", c.name, evicted), func(t *testing.T) {
				f := newFixture(t)
				f.reload()
				if evicted {
					f.Store.Config.ResidentSlots = -1
					f.gs.Pager.Trim()
				}
				c.change(f, f.g.Find(0))
				f.Want("counts", f.counts(f.g), c.want)
				f.Want("the shard's leases", f.gs.Limit.leases, c.want.inflight)
				loaded := f.reload()
				f.Want("reloaded group", f.hash(loaded), f.hash(f.g))
				f.Want("reloaded counts", f.counts(loaded), c.want)
			})
		}
	}
}

func TestCursorSkipsWhatAValkeyConsumerTookAheadOfIt(t *testing.T) {
	const ahead = 3
	for _, level := range []uint32{feature.Level5, feature.Level6} {
		for _, noAck := range []bool{false, true} {
			f := newFixture(t)
			f.Store.Level = level
			wantSkipped := func(when string) {
				l := f.reload().Find(ahead)
				what := fmt.Sprintf("level %d, NOACK %t: skipped after %s", level, noAck, when)
				f.Want(what, l != nil && l.SkippedByRead(f.Now()), level == feature.Level6)
			}
			b, i := f.At(ahead)
			f.gs.DeliverNew(nil, f.g, b, i, 1)
			f.Advance(time.Second)
			f.gs.Fold(f.g)
			_, l := f.g.Retry()
			f.gs.ReadRetry(f.g, f.k, b, i, l, noAck)
			wantSkipped("the read")
			if !noAck {
				f.gs.ReadAgain(f.g, f.k, ahead, l)
				f.gs.AcknowledgePending(f.g, ahead, l)
				wantSkipped("XACK")
			}
		}
	}
}

func TestEarlyDeliveryIsRememberedUntilTheCursorPasses(t *testing.T) {
	const ahead = 3
	f := newFixture(t)
	b, i := f.At(ahead)
	f.gs.DeliverNew(nil, f.g, b, i, 1)
	f.Advance(time.Second)
	f.gs.Fold(f.g)
	f.g.leaseTo(ahead, f.g.Find(ahead), f.k, f.Now(), f.Now()+1, 1)
	f.Advance(time.Second)
	f.gs.Pager.evict(f.g.chunk(ahead))
	f.Store.Applying = true
	f.Want("skipped after the lease expired and was paged out", f.g.Find(ahead).SkippedByRead(f.Now()), true)

	f.reload()
	f.g.PassMessages(b, i+1)
	f.Must(f.gs.SetPosition(f.g, proto.StreamID{}, false))
	f.Want("skipped after a backward SETID", f.reload().Find(ahead).SkippedByRead(f.Now()), false)
}

func TestHashDoesNotShowWhenLeasesWereExpired(t *testing.T) {
	f := newFixture(t)
	f.receive()
	f.g.StartLease(0, f.g.Find(0), f.Now(), visibility)
	f.Advance(time.Minute)
	before := f.hash(f.g)
	f.Want("counts", f.counts(f.g), counts{unacknowledged: 1, dead: 1, retryDue: true})
	f.Want("hash", f.hash(f.g), before)
}

func TestLongPollsHearOnlyOfEarlierDueTimes(t *testing.T) {
	f := newFixture(t)
	f.Store.Effects = new(proto.Effects)
	f.gs.AddWaiter(f.g, "")
	f.g.ExpectWakeUp(f.Now() + 2000)
	f.gs.ReportDue(f.g, f.Now()+3000)
	f.Want("reports of a later time", len(f.Store.Effects.Due), 0)
	f.gs.ReportDue(f.g, f.Now()+1000)
	f.Want("reports of an earlier time", len(f.Store.Effects.Due), 1)
	f.Want("groups to recheck before it", len(f.gs.GroupsToRecheck()), 0)
	f.Advance(time.Second)
	f.Want("groups to recheck at it", len(f.gs.GroupsToRecheck()), 1)
}

func TestSearchForIdleEntriesSkipsUnchangedChunks(t *testing.T) {
	f := newFixture(t)
	l := f.g.Find(0)
	idle := func() []uint64 { return f.gs.AppendIdle(nil, f.g, f.g.chunk(0), 1000, 1) }
	f.gs.Claim(f.g, f.k, 0, l, f.Now(), 1)
	f.Want("just delivered", idle(), "[]")
	l.deliveredAt -= 1000
	f.Want("after a change that only a scan would see", idle(), "[]")
	f.gs.Claim(f.g, f.k, 0, l, f.Now()-1000, 1)
	f.Want("after a transition", idle(), "[0]")
}

// Older releases stored the flag on entries that XNACK had released.
func TestStoredRetryCannotBeTakenOver(t *testing.T) {
	f := newFixture(t)
	l := f.g.Find(0)
	f.gs.ReleasePending(f.g, 0, l, 1, proto.ParkReleased)
	l.routed = true
	f.Want("flag after loading", f.reload().Find(0).routed, false)
}
