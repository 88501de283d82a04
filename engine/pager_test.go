package engine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestPagingDoesNotShow gives random commands and queries of both protocols to two engines, of which one evicts chunks. Half of the runs
// begin one level lower and migrate.
func TestPagingDoesNotShow(t *testing.T) {
	seeds := 16
	if campaign() {
		seeds = 1000
	}
	first := testenv.Seed(t)
	if *streamSeed != 0 {
		first, seeds = *streamSeed, 1
	}
	for n := range uint64(seeds) {
		if !foldingRun(t, first+n, true) {
			t.Fatalf("repeat with -streamseed %d", first+n)
		}
	}
}

// pageOne makes one of two engines evict chunks. The chunks are small enough for a test's groups to have many.
func pageOne(r *rand.Rand, a, b *Options) {
	a.pageShift, a.scanLimit = uint8(1+r.IntN(3)), []int{2, 1000}[r.IntN(2)]
	b.pageShift, b.scanLimit = a.pageShift, a.scanLimit
	[]*Options{a, b}[r.IntN(2)].residentSlots = []int{-1, -1, 30}[r.IntN(3)]
}

// sameAnswers asks two engines everything that reads the unsettled set of a group.
func sameAnswers(a, b *Engine, topic, groupName string, now int64) error {
	all := proto.StreamQuery{End: proto.StreamIDMax, Count: 1000}
	queries := []proto.Query{
		{Kind: proto.QueryGroup}, {Kind: proto.QueryGroup, Deployment: "x"}, {Kind: proto.QueryParked, Max: 3}, {Kind: proto.QueryParked, Max: 1000},
		{Kind: proto.QueryBrowse, Max: 1000, Filter: proto.MessageFilter{State: proto.StateWaiting}},
		{Kind: proto.QueryPending}, {Kind: proto.QueryStreamConsumers}, {Kind: proto.QueryPendingRange, Stream: &all}, {Kind: proto.QueryStreamParked, Stream: &all},
		{Kind: proto.QueryPendingRange, Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 1000, Consumer: proto.HTTPConsumer}},
	}
	for _, q := range queries {
		q.Topic, q.Group, q.Now = topic, groupName, now
		x, errX := a.Query(q)
		y, errY := b.Query(q)
		for _, groups := range [][]proto.GroupInfo{x.Groups, y.Groups} {
			for i := range groups {
				groups[i].AgeMax, groups[i].CountMax, groups[i].LostAt = 0, 0, 0 // each node notes these for itself
				groups[i].Ready = 0                                              // an estimate, which changes with folding
			}
		}
		if errs.CodeOf(errX) != errs.CodeOf(errY) || !reflect.DeepEqual(proto.AppendAnswer(nil, &x), proto.AppendAnswer(nil, &y)) {
			return fmt.Errorf("query %+v:\n%+v %+v, %w\n%+v %+v, %w", q, x, x.Stream, errX, y, y.Stream, errY)
		}
	}
	if t := a.shard.Topics.ByName[topic]; t != nil && group.Of(t).ByName[groupName] != nil {
		g, h := group.Of(t).ByName[groupName], group.Of(b.shard.Topics.ByName[topic]).ByName[groupName]
		for _, dep := range []uint64{0, proto.Deployment("x")} {
			if x, y := fmt.Sprint(g.At(now).DueRetries(dep, 2), g.Unacked.InflightAt(now)), fmt.Sprint(h.At(now).DueRetries(dep, 2), h.Unacked.InflightAt(now)); x != y {
				return fmt.Errorf("first retries and live leases: %s, %s", x, y)
			}
		}
	}
	return nil
}

// backlogLog is a group "g" of topic "t" at a feature level.
type backlogLog struct {
	*testLog
	t *testing.T
}

func openBacklog(t *testing.T, level uint32, o Options, s proto.GroupSettings) backlogLog {
	l := backlogLog{openTest(t, o), t}
	t.Cleanup(l.close)
	l.apply(&proto.Init{ClusterID: "c", Level: level}, &proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &s})
	return l
}

// fail publishes n messages, receives them and releases them for a delay. With a negative delay their leases are left to expire.
func (l backlogLog) fail(n int, retention, delay time.Duration) (ids []proto.MessageID, receipts []proto.Receipt) {
	l.t.Helper()
	p := &proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, n)}
	for i := range p.Messages {
		p.Messages[i] = proto.NewMessage{Retention: retention, Body: []byte("poison")}
	}
	got := l.apply(p, &proto.Receive{Topic: "t", Group: "g", Max: n, Visibility: time.Second})[1]
	for _, d := range got.Deliveries {
		ids, receipts = append(ids, d.ID), append(receipts, d.Receipt)
	}
	if len(ids) != n {
		l.t.Fatalf("received %d of %d new messages: %v", len(ids), n, got.Code)
	}
	if delay >= 0 {
		l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Visibility: delay, Reason: "no", Receipts: receipts})
	}
	return ids, receipts
}

// receive describes the next delivery, or the refusal.
func (l backlogLog) receive() string {
	r := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})
	if len(r.Deliveries) == 0 {
		return r.Code.String()
	}
	return fmt.Sprintf("%s #%d", r.Deliveries[0].Body, r.Deliveries[0].Count)
}

func (l backlogLog) counts() string {
	l.t.Helper()
	a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Now: l.now.Cluster})
	if err != nil {
		l.t.Fatal(err)
	}
	g := a.Groups[0]
	return fmt.Sprintf("%d unsettled, %d in flight, %d parked", g.Unsettled, g.Inflight, g.Parked)
}

func (l backlogLog) restart() {
	l.t.Helper()
	before := l.fullHash()
	l.checkpoint()
	l.close()
	l.open()
	want(l.t, "hash after a restart", l.fullHash(), before)
}

// TestPoisonBlocksNothing: as many released, expired or parked messages as the limit do not keep a new one back. They do at level 2,
// until the level rises.
func TestPoisonBlocksNothing(t *testing.T) {
	for name, c := range map[string]struct {
		settings    proto.GroupSettings
		delay       time.Duration
		before, end string
	}{
		"released": {delay: time.Hour, before: "unsettled_limit", end: "ok"},
		"expired":  {delay: -1, before: "poison #2", end: "poison #2"},
		"parked":   {settings: proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}, before: "unsettled_limit", end: "ok"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := openBacklog(t, feature.Level2, Options{residentSlots: 4000}, c.settings)
			l.fail(limits.UnsettledPerGroupMax, 0, c.delay)
			l.pass(time.Minute)
			l.apply(&proto.Publish{Topic: "t", Messages: messages(0, "good")})
			want(t, "at level 2", l.receive(), c.before)
			l.checkpoint()
			want(t, "rows at level 2", rowCount(t, l.e, store.RowChunk), limits.UnsettledPerGroupMax>>store.ChunkShift+1)
			counts := l.counts()
			l.apply(&proto.Level{Level: feature.Level3})
			want(t, "counts at level 3", l.counts(), counts)
			l.restart()
			want(t, "rows at level 3", rowCount(t, l.e, store.RowChunk), limits.UnsettledPerGroupMax>>store.PageShift+1)
			want(t, "at level 3", l.receive(), "good #1")
			want(t, "after it", l.receive(), c.end)
			if n := l.e.shard.Groups.Pager.Slots(); n > 4000+2 {
				t.Errorf("%d slots are resident", n)
			}
		})
	}
}

// TestLiveLeasesAreLimited: retries count against the limit once they are leased again.
func TestLiveLeasesAreLimited(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{residentSlots: -1}, proto.GroupSettings{})
	l.e.shard.Groups.UnackedMax = 3
	ids, _ := l.fail(3, 0, time.Second)
	l.fail(3, 0, time.Second)
	l.pass(time.Second)
	got := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 10, Visibility: time.Minute}).Deliveries
	want(t, "retries", len(got), 3)
	r := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})
	want(t, "refusal", fmt.Sprint(r.Code, r.Inflight, r.RetryAfter), "unsettled_limit 3 1m0s")
	want(t, "XREADGROUP", l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}}).Code, errs.UnsettledLimit)
	l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Receipts: []proto.Receipt{got[0].Receipt}}, &proto.Publish{Topic: "t", Messages: messages(0, "good")})
	want(t, "the free place", l.receive(), "good #1")
	want(t, "a retry by its ID", l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: ids[0], Visibility: time.Minute}).Code, errs.UnsettledLimit)
}

// loseChunks deletes the rows of all evicted chunks, so that reading one fails.
func (l backlogLog) loseChunks() {
	l.checkpoint()
	if err := l.e.shard.Store.DB.DeleteRange(l.e.shard.Store.Key(store.RowChunk), l.e.shard.Store.KeyEnd(store.RowChunk), pebble.NoSync); err != nil {
		l.t.Fatal(err)
	}
}

// TestBulkChangesReadNoChunks: what changes or counts a whole set works from the summaries.
func TestBulkChangesReadNoChunks(t *testing.T) {
	const none = "0 unsettled, 0 in flight, 0 parked"
	for name, c := range map[string]struct {
		pass time.Duration
		do   proto.Command
		left string
	}{
		"expiry": {2 * time.Hour, &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second}, none},
		"purge":  {0, &proto.Purge{Topic: "t"}, none},
		"trim":   {0, &proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, Refs: proto.DelRef}}, none},
		"seek":   {0, &proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: proto.Start{Kind: proto.StartEnd}}, "0 unsettled, 0 in flight, 64 parked"},
	} {
		t.Run(name, func(t *testing.T) {
			l := openBacklog(t, feature.Level3, Options{residentSlots: -1, pageShift: 3}, proto.GroupSettings{MaxDeliveries: 1, Park: settings.On})
			l.fail(64, time.Hour, 0)
			l.apply(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{}})
			l.fail(64, time.Hour, time.Minute)
			l.loseChunks()
			l.e.shard.BeforeStore = func() error { return nil } // turns off the invariant checks, which read every chunk
			l.pass(2 * time.Minute)
			l.apply(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 1}}) // the retries come due
			l.e.StateHash()
			want(t, "waiting", l.e.Totals().Waiting, 64)
			l.pass(c.pass)
			want(t, "result", l.do(c.do).Code, errs.OK)
			want(t, "left", l.counts(), c.left)
		})
	}
}

// TestLostChunkStopsTheEngine: a chunk that cannot be read back is an error, never an empty chunk.
func TestLostChunkStopsTheEngine(t *testing.T) {
	for name, use := range map[string]func(l backlogLog) error{
		"apply": func(l backlogLog) error {
			_, err := l.e.Apply(l.next(), 1, entryOf(l.now, []proto.Command{&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second}}), nil, nil)
			return err
		},
		"query": func(l backlogLog) error {
			_, err := l.e.Query(proto.Query{Kind: proto.QueryPeek, Topic: "t", Group: "g"})
			return err
		},
		"XPENDING": func(l backlogLog) error {
			_, err := l.e.Query(proto.Query{Kind: proto.QueryPending, Topic: "t", Group: "g"})
			return err
		},
		"park": func(l backlogLog) error {
			_, err := l.e.Park(&proto.Receive{Topic: "t", Group: "g", Max: 1}, l.now, nil)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := openBacklog(t, feature.Level3, Options{residentSlots: -1}, proto.GroupSettings{})
			l.e.shard.BeforeStore = func() error { return nil } // the invariant checks would cache a copy
			l.fail(3, 0, 0)
			l.loseChunks()
			if err := use(l); !errors.Is(err, pebble.ErrNotFound) || l.e.Err() == nil {
				t.Errorf("got %v, and the engine says %v", err, l.e.Err())
			}
		})
	}
}

// TestCopiesAreFoundByID: dead letters that outlive their messages are found by ID through the index rows, whether they were copied
// before the level rose or after, and copies and index rows go together.
func TestCopiesAreFoundByID(t *testing.T) {
	const many = (checkpoint.WordsPerLock + 2) << topic.WordShift
	l := openBacklog(t, feature.Level2, Options{residentSlots: -1, RecentBytes: -1}, proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: time.Hour})
	old, _ := l.fail(5, time.Minute, 0)
	l.restart()
	want(t, "index rows at level 2", rowCount(t, l.e, store.RowKeptID), 0)
	l.apply(&proto.Level{Level: feature.Level3})
	recent, _ := l.fail(many, time.Minute, 0)
	l.pass(10 * time.Minute)
	l.apply(&proto.Tick{})
	l.checkpoint()
	want(t, "IDs in memory", len(l.e.shard.Topics.ByName["t"].Unindexed), 0)
	l.restart()
	want(t, "blocks, copies, index rows", fmt.Sprint(rowCount(t, l.e, store.RowBlock), rowCount(t, l.e, store.RowKept), rowCount(t, l.e, store.RowKeptID)), fmt.Sprint(0, many+5, many+5))
	for _, id := range []proto.MessageID{old[2], recent[0], recent[many-1]} {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: id})
		if err != nil {
			t.Fatal(err)
		}
		want(t, "timeline", fmt.Sprintf("%s %v %s", a.Timeline.Message.Body, a.Timeline.Groups[0].State == proto.StateParked, a.Timeline.Groups[0].Error), "poison true no")
		want(t, "redriven", l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1, Filter: proto.ParkedFilter{IDs: []proto.MessageID{id}}}).Count, 1)
		want(t, "delivered", l.receive(), "poison #2")
	}
	l.pass(2 * time.Hour)
	l.apply(&proto.Tick{})
	l.checkpoint()
	want(t, "rows after the parked retention", rowCount(t, l.e, store.RowKept, store.RowKeptID, store.RowChunk), 0)
}

// TestSnapshotOfEvictedChunks: a snapshot holds the chunks as of its checkpoint, though the donor has changed and evicted them since.
func TestSnapshotOfEvictedChunks(t *testing.T) {
	o := Options{residentSlots: -1, pageShift: 2}
	l := openBacklog(t, feature.Level3, o, proto.GroupSettings{MaxDeliveries: 2, Park: settings.On, ParkedRetention: time.Hour})
	l.fail(40, 2*time.Minute, 0)
	for range 3 {
		l.checkpoint()
		l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 11, Visibility: time.Second})
		l.pass(time.Minute)
	}
	l.apply(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 5})
	follower := openTest(t, o)
	defer follower.close()
	if err := install(follower.e, l.e, new(atomic.Uint64)); err != nil {
		t.Fatal(err)
	}
	for _, en := range l.entries {
		if _, err := en.applyTo(follower.e, nil); err != nil {
			t.Fatal(err)
		}
	}
	want(t, "counts", l.counts(), "5 unsettled, 0 in flight, 17 parked")
	want(t, "hash", follower.fullHash(), l.fullHash())
	if err := sameAnswers(l.e, follower.e, "t", "g", l.now.Cluster); err != nil {
		t.Error(err)
	}
}

// TestEvictionDuringCheckpoint: a chunk that a checkpoint has encoded is clean, but the store has its row only after the commit.
func TestEvictionDuringCheckpoint(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{}, proto.GroupSettings{})
	l.fail(3, 0, 0)
	l.checkpoint()
	want(t, "first retry", l.receive(), "poison #2")
	batch := l.e.shard.Store.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	l.e.shard.Groups.All[0].Unacked.Save(batch)

	l.e.shard.Store.Config.ResidentSlots = -1
	l.apply(&proto.Tick{})
	want(t, "before the commit", l.counts(), "3 unsettled, 1 in flight, 0 parked")
	want(t, "second retry", l.receive(), "poison #2")
	if err := batch.Commit(pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	l.e.shard.Groups.Pager.Saved()
	want(t, "after the commit", l.counts(), "3 unsettled, 2 in flight, 0 parked")
	l.restart()
}

// TestScansAreBounded: a command passes over a bounded number of dead letters, and the next one goes on.
func TestScansAreBounded(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{residentSlots: -1, pageShift: 2, scanLimit: 10}, proto.GroupSettings{MaxDeliveries: 1, Park: settings.On})
	l.fail(25, 0, 0)
	drop := &proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 100, Filter: proto.ParkedFilter{Error: "another"}}
	for _, next := range []uint64{10, 20, 0} {
		drop.From = l.do(drop).Next
		want(t, "where the drop goes on", drop.From, next)
	}
	l.apply(&proto.Publish{Topic: "t", Messages: messages(0, "good")}, &proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: proto.Start{Kind: proto.StartBeginning}})
	for _, next := range []string{"ok", "ok", "good #1"} {
		if waits, err := l.e.Park(&proto.Receive{Topic: "t", Group: "g", Max: 1, Park: true}, l.now, nil); waits || err != nil {
			t.Fatalf("a receive would wait: %v, %v", waits, err)
		}
		want(t, "after the seek", l.receive(), next)
	}
}

// BenchmarkPageFault is the worst case of a retry: a full chunk is paged in and evicted twice, for the delivery and for the end of the lease.
func BenchmarkPageFault(b *testing.B) {
	l := openTest(b, Options{residentSlots: -1})
	defer l.close()
	l.apply(&proto.Init{ClusterID: "c", Level: feature.Level3}, &proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 1<<store.PageShift)},
		&proto.Receive{Topic: "t", Group: "g", Max: 1 << store.PageShift, Visibility: time.Second})
	for b.Loop() {
		l.pass(time.Hour)
		if r := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second}); len(r[0].Deliveries) != 1 {
			b.Fatal(r[0].Code)
		}
	}
}
