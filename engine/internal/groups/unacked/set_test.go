package unacked

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/cursor"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/sys/headroom"
)

const messages = 12 // three chunks

// fixture is a set whose owner retries for ever, and loses what expires. Its messages expire after a minute.
type fixture struct {
	*topictest.Log
	Set
	pager     Pager
	cursors   cursor.Set
	consumers consumer.Set
	lost      uint64
}

func (f *fixture) View(_ uint64, m *life.Message, now int64) (life.Message, bool) {
	return *m, m.Expiry() > now
}

func (f *fixture) GiveUpOrExpire(off uint64, m *life.Message, now int64) bool {
	if m.Expiry() > now {
		return false
	}
	f.lost++
	f.Apply(off, m, m.Remove())
	return true
}

func (f *fixture) ParksOnExpiry() bool               { return false }
func (f *fixture) Lose(_ proto.LossReason, n uint64) { f.lost += n }
func (f *fixture) Changed(uint64)                    {}
func (f *fixture) Removed(uint64, uint64)            {}
func (f *fixture) String() string                    { return "g" }

func emptyOn(l *topictest.Log) *fixture {
	f := &fixture{Log: l}
	f.pager.Reset(l.Store)
	f.cursors.MoveTo(messages)
	f.Init(&f.pager, Group{Owner: f, Topic: l.Topic, Inc: 2, Cursors: &f.cursors, Consumers: &f.consumers})
	return f
}

// newFixture leases all messages. The lease of the last ends after one second, and each earlier one a second later.
func newFixture(t *testing.T) *fixture {
	f := emptyOn(topictest.New(t))
	published := make([]topic.Message, messages)
	for i := range published {
		published[i].Retention = 60
	}
	f.Publish(published...)
	for off := range uint64(messages) {
		b, i := f.At(off)
		m := f.Add(b, i, 0)
		f.Apply(off, m, m.Deliver(life.Lease{Epoch: off + 1, Start: f.Now(), Deadline: f.Now() + 1000*int64(messages-off)}, life.SuspectFrom))
	}
	return f
}

func (f *fixture) evictAll() {
	for c := range f.Chunks() {
		if !c.Evicted() {
			f.pager.Evict(c)
		}
	}
}

func (f *fixture) hash() []byte { return f.AppendHash(nil, f.Now()) }

func TestRetriesComeInOrderWhereverTheyAre(t *testing.T) {
	for _, evicted := range []bool{false, true} {
		f := newFixture(t)
		f.Advance(6 * time.Second)
		before := f.hash()
		f.Fold(f.Now(), FoldAll)
		if evicted {
			f.evictAll()
		}
		f.Want("hash after the fold", f.hash(), before)
		f.Want("leases", []int{f.Inflight(), f.pager.Inflight(), f.InflightAt(f.Now() + 1000)}, "[6 6 5]")
		var order []uint64
		for off, m := f.Retry(); m != nil; off, m = f.Retry() {
			order = append(order, off)
			f.Apply(off, m, m.Remove())
		}
		f.Want(fmt.Sprint("retries with evicted=", evicted), order, "[11 10 9 8 7 6]")
	}
}

func TestChunksThatExpireWholeAreNotRead(t *testing.T) {
	f := newFixture(t)
	f.Advance(30 * time.Second)
	f.evictAll()
	f.Advance(time.Minute)
	f.Store.RowsRead.Store(0)
	f.Fold(f.Now(), FoldAll)
	f.Want("left, lost and read", fmt.Sprint(f.Len(), f.pager.Held(), f.lost, f.Store.RowsRead.Load()), "0 0 12 0")
}

func TestASavedSetLoadsAlike(t *testing.T) {
	f := newFixture(t)
	save := func(batch lsm.Batch) {
		f.SaveRemoved(batch)
		f.Save(batch)
	}
	f.Write(save)
	for off := range uint64(4) {
		m := f.Find(off)
		f.Apply(off, m, m.Remove())
	}
	for _, text := range []string{"first", "last"} {
		f.SetLastError(5, []byte(text))
	}
	m := f.Find(5)
	f.Apply(5, m, m.Park(life.Parking{At: f.Now(), Reason: proto.ParkReleased, KeepUntil: f.Now() + 120_000, Notice: true}))
	f.evictAll()
	f.Write(save)

	loaded := emptyOn(f.Log)
	f.Must(f.Store.Scan(store.RowChunk, func(key, row []byte) error {
		number, _ := store.KeyPart(key, 2)
		return loaded.Load(number, row)
	}))
	f.Want("hash", loaded.hash(), f.hash())
	f.Want("counts", fmt.Sprint(loaded.Len(), loaded.DeadLetters(), loaded.Unannounced(), loaded.Retained().Has(5)), "8 1 1 true")
	f.Want("errors", loaded.FirstError(5, loaded.Find(5))+" "+loaded.LastError(5, loaded.Find(5)), "first last")
}

func TestACloneKeepsItsMessagesWhileTheSourceFolds(t *testing.T) {
	f := newFixture(t)
	clone := emptyOn(f.Log)
	clone.CloneFrom(&f.Set)
	m := clone.Find(0)
	clone.Apply(0, m, m.Remove())
	f.Want("the source has what the clone removed", f.Find(0) != nil, true)
	f.Fold(f.Now()+1000, FoldAll)
	f.Want("running", []bool{f.Find(11).Running(), clone.Find(11).Running()}, "[false true]")
}

func TestSearchForIdleMessagesSkipsUnchangedChunks(t *testing.T) {
	f := newFixture(t)
	looks := 0
	idle := func() []uint64 {
		return f.ChunkAt(0).AppendIdle(nil, 1, 1000, f.Now(), f.Now(), func(uint64, *life.Message) bool {
			looks++
			return true
		})
	}
	f.Want("just delivered", fmt.Sprint(idle(), idle(), looks), "[] [] 4")
	k, _ := f.consumers.See("k", 1)
	m := f.Find(0)
	f.Apply(0, m, m.Claim(life.Lease{Epoch: 99, Start: f.Now() - 1000, Deadline: f.Now() + 1}, k.Number(), 1, false))
	f.Want("after a claim", fmt.Sprint(idle(), k.Pending()), "[0] 1")
}

func TestShortagePagesLeasesOutInSteps(t *testing.T) {
	const full = 1 << 19
	f := newFixture(t)
	p, before := &f.pager, f.hash()
	f.Store.Config.ResidentSlots = full
	p.slots += full / 2 // those of other groups
	resize := f.Store.PagedCache(p.Slots)
	f.Want("the leases count as evictable", resize(headroom.PressureMax) > 0, true)
	evictedAfter := func(entries int) bool {
		for range entries {
			f.Store.StepSlotBudget()
			p.Trim()
		}
		return f.ChunkAt(0).Evicted()
	}
	f.Want("evicted after 10 entries", evictedAfter(10), false)
	f.Want("evicted after 50", evictedAfter(40), true)
	f.Want("hash", f.hash(), before)
	resize(0)
	f.Store.StepSlotBudget()
	f.Want("the budget after the shortage", f.Store.SlotBudget(), full)
}
