package engine

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

func debounced(body, key string, delay, maxWait time.Duration) proto.NewMessage {
	m := proto.NewMessage{Body: []byte(body), Delay: delay, Retention: time.Hour}
	if key != "" {
		m.Headers = []proto.Header{{Name: proto.HeaderDebounceKey, Value: key}}
	}
	if maxWait > 0 {
		m.Headers = append(m.Headers, proto.Header{Name: proto.HeaderDebounceMaxWait, Value: fmt.Sprint(maxWait.Seconds())})
	}
	return m
}

// edits publishes messages with a delay of a second. The first letter of each is its debounce key.
func edits(bodies ...string) *proto.Publish {
	p := &proto.Publish{Topic: "t"}
	for _, body := range bodies {
		p.Messages = append(p.Messages, debounced(body, body[:1], time.Second, 0))
	}
	return p
}

// consumeOrdered acknowledges all that an ordered group can receive.
func (l *testLog) consumeOrdered(topic string) (bodies []string) {
	l.apply(&proto.GroupSet{Topic: topic, Group: "g", Create: true, Settings: &proto.GroupSettings{Ordered: true}})
	for {
		ack := &proto.Settle{Topic: topic, Group: "g", Op: proto.Acknowledge}
		for _, d := range l.do(&proto.Receive{Topic: topic, Group: "g", Max: 10, Visibility: time.Minute}).Deliveries {
			bodies, ack.Receipts = append(bodies, string(d.Body)), append(ack.Receipts, d.Receipt)
		}
		if ack.Receipts == nil {
			return bodies
		}
		l.apply(ack)
	}
}

// timelineOf returns the zero Timeline for a message that is not found.
func (l *testLog) timelineOf(topic string, id proto.MessageID) proto.Timeline {
	a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: topic, ID: id})
	if errs.CodeOf(err) == errs.MessageNotFound {
		return proto.Timeline{}
	}
	if err != nil {
		l.t.Fatal(err)
	}
	return *a.Timeline
}

// addDebounceVectors adds the rows of a series whose second message was rescheduled, and of one whose rewrite was postponed.
func addDebounceVectors(t testing.TB, out map[string][]byte) {
	l := openTest(t, Options{CheckpointDirtyBytes: 1})
	defer l.close()
	l.initLevel(feature.Level8)
	p := l.do(&proto.Publish{Topic: "t", Messages: slices.Repeat([]proto.NewMessage{debounced("x", "k", time.Second, time.Minute)}, 2)}).Published
	l.do(&proto.Delayed{Topic: "t", ID: p.ID(1), Delay: time.Minute})
	l.do(edits("a1", "a2"))
	l.checkpoint()
	for _, kind := range []byte{store.RowDue, store.RowChange, store.RowReplaced, store.RowDebounce, store.RowSettled} {
		if err := l.e.shard.Store.Scan(kind, func(key, row []byte) error {
			out[fmt.Sprintf("row %c %x debounced", kind, key[1:])] = slices.Clone(row)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDebounceNeedsLevel8(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{})
	l.do(edits("a1", "a2"))
	l.checkpoint()
	want(t, "rows", rowCount(t, l.e, store.RowDebounce, store.RowReplaced), 0)
	l.apply(&proto.Level{Level: feature.Level8}, edits("a3", "a4"))
	l.pass(time.Second)
	want(t, "delivered", fmt.Sprint(l.consumeOrdered("t")), "[a1 a2 a4]")
}

func TestReplacementAddsNoDepthAndIsNoLoss(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, proto.GroupSettings{Park: settings.On})
	l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DepthMax: 2}})
	first := edits("a1", "b1", "a2")
	first.Messages[0].Key = "once"
	want(t, "within a batch", l.do(first).Code, errs.OK)
	want(t, "at a full topic", l.do(edits("b2")).Code, errs.OK)
	want(t, "with a new key", l.do(edits("a3", "c1")).Code, errs.TopicFull)
	for _, p := range []*proto.Publish{edits("a4", "c2"), edits("c3", "c4")} {
		p.Messages[0].Key = "once"
		want(t, "with a duplicate", l.do(p).Code, errs.TopicFull)
	}
	l.pass(time.Second)
	want(t, "when it is due", l.do(edits("a5")).Code, errs.TopicFull)
	want(t, "delivered", fmt.Sprint(l.consumeOrdered("t")), "[a2 b2]")
	l.pass(2 * time.Hour)
	l.apply(&proto.Tick{})
	stats, _, _ := l.e.StatsOf("t", 0)
	want(t, "lost", stats.Groups[0].Lost, proto.GroupInfo{}.Lost)
	want(t, "counts as keyed for the balancer", l.e.shard.Topics.ByName["t"].Usage().KeyedUntil > 0, true)
	want(t, "dead letters", stats.Groups[0].Parked, 0)
}

func TestDueMessageBehindOthersIsNotReplaced(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.initLevel(feature.Level8)
		for range 2 {
			l.do(&proto.Publish{Topic: "busy", Messages: slices.Repeat([]proto.NewMessage{{Delay: time.Second}}, limits.MaturePerEntryMax)})
		}
		l.do(edits("a1"))
		l.pass(time.Second)
		for _, body := range []string{"a2", "a3", "a4"} { // the last entry promotes a1
			l.do(edits(body))
			again()
		}
		l.pass(time.Second)
		want(t, "delivered", fmt.Sprint(l.consumeOrdered("t")), "[a1 a4]")
	})
}

func TestLargeMessageReplacesAtItsCommit(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, proto.GroupSettings{})
	body := []byte("large")
	upload := l.do(&proto.UploadOpen{Topic: "t"}).Upload
	l.do(&proto.UploadPart{Upload: upload, Data: body})
	small := l.do(edits("a1")).Published
	commit := commitOf(upload, body, edits("a").Messages[0])
	want(t, "a wrong commit", l.do(commitOf(upload, []byte("other"), commit.Message)).Code, errs.Conflict)
	want(t, "before the commit", l.timelineOf("t", small.ID(0)).State, proto.StateDelayed)
	large := l.do(commit).Published
	want(t, "after the commit", l.timelineOf("t", small.ID(0)).ReplacedBy, large.ID(0))
	l.do(edits("a2"))
	l.pass(time.Second)
	want(t, "delivered", fmt.Sprint(l.consumeOrdered("t")), "[a2]")
}

//tier:concurrent
func TestReplacementsBesideCheckpoints(t *testing.T) {
	const keys, batch = 400, 20
	l := openBacklog(t, feature.Level8, Options{CheckpointDirtyBytes: 1, MemTableBytes: 1 << 20}, proto.GroupSettings{})
	r, last := rand.New(rand.NewPCG(testenv.Seed(t), 8)), map[int]string{}
	for range 20 {
		done := make(chan error)
		go func() {
			_, err := l.e.Checkpoint()
			done <- err
		}()
		for range 10 {
			p := &proto.Publish{Topic: "t"}
			for range batch {
				key := r.IntN(keys)
				last[key] = fmt.Sprint(r.Uint64())
				p.Messages = append(p.Messages, debounced(last[key], strconv.Itoa(key), time.Second, 0))
			}
			l.apply(p)
			runtime.Gosched()
		}
		want(t, "checkpoint", <-done, nil)
	}
	l.close()
	l.open()
	l.pass(time.Second)
	got := l.consumeOrdered("t")
	slices.Sort(got)
	want(t, "only the last of each key", slices.Equal(got, slices.Sorted(maps.Values(last))), true)
}

// BenchmarkDebounce applies batches of 100 delayed messages, with their checkpoints. An operation is a message.
func BenchmarkDebounce(b *testing.B) {
	for _, keys := range []int{0, 1, 10_000, 1_000_000} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			l := openTest(b, Options{FS: vfs.Default, Dir: b.TempDir()})
			defer l.close()
			l.initLevel(feature.Level8)
			p, body := &proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 100)}, string(make([]byte, 100))
			for n := 0; n < b.N; n += len(p.Messages) {
				for i := range p.Messages {
					var key string
					if keys > 0 {
						key = strconv.Itoa(rand.IntN(keys))
					}
					p.Messages[i] = debounced(body, key, time.Minute, 0)
				}
				l.apply(p)
				l.entries[len(l.entries)-1].data = nil
				if l.e.NeedsCheckpoint() {
					l.checkpoint()
				}
			}
			l.checkpoint()
		})
	}
}
