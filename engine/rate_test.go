package engine

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// withRates returns s with rate limits in their written form. "" is no limit.
func withRates(s proto.GroupSettings, rate string, burst uint64, keyRate string, keyBurst uint64) proto.GroupSettings {
	for name, text := range map[string]string{"rate": rate, "keyRate": keyRate} {
		v, err := settings.Groups.Find(name).ParseText(text)
		if err != nil {
			panic(err)
		}
		settings.Groups.Find(name).Set(&s, v)
	}
	settings.Groups.Find("burst").Set(&s, settings.Value{N: burst})
	settings.Groups.Find("keyBurst").Set(&s, settings.Value{N: keyBurst})
	return s
}

func (l backlogLog) configure(s proto.GroupSettings) errs.Code {
	return l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &s}).Code
}

// wantTaken receives up to 10 messages and compares their keys and offsets.
func (l backlogLog) wantTaken(what, messages string) []proto.Delivery {
	l.t.Helper()
	ds, got := l.take(10)
	want(l.t, what, got, messages)
	return ds
}

func (l backlogLog) rateLimited() bool {
	l.t.Helper()
	a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Now: l.now.Cluster})
	if err == nil {
		a, err = proto.DecodeAnswer(proto.AppendAnswer(nil, &a))
	}
	if err != nil {
		l.t.Fatal(err)
	}
	return a.Groups[0].RateLimited
}

func TestRate(t *testing.T) {
	l := openBacklog(t, feature.Level4, Options{}, withRates(proto.GroupSettings{}, "1/s", 2, "", 0))
	sent := l.send(proto.HeaderKey, slices.Repeat([]string{"a"}, 8)...)
	want(t, "limited before any delivery", l.rateLimited(), false)
	ds := l.wantTaken("the burst", "a0 a1")
	l.settle(proto.Settle{Op: proto.Release}, ds[0])
	l.restart()
	l.pass(999 * time.Millisecond)
	l.wantTaken("too early", "")
	want(t, "limited", l.rateLimited(), true)

	retry := &proto.ReceiveID{Topic: "t", Group: "g", ID: sent.ID(0), Visibility: time.Minute}
	refused := l.do(retry)
	want(t, "by ID", fmt.Sprint(refused.Code, refused.RetryAfter), "delivery_rate_limit 1ms")
	l.settle(proto.Settle{Op: proto.Route}, ds[1])
	want(t, "taking over a routed lease", l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: sent.ID(1), Visibility: time.Minute}).Code, errs.OK)
	l.pass(time.Millisecond)
	want(t, "by ID in time", l.do(retry).Code, errs.OK)
	l.wantTaken("after the retry", "")

	l.configure(withRates(proto.GroupSettings{}, "10/s", 0, "", 0))
	l.pass(100 * time.Millisecond)
	l.wantTaken("at a higher rate", "a2")
	l.pass(time.Second)
	want(t, "limited without consumers", l.rateLimited(), false)
	l.configure(proto.GroupSettings{})
	l.wantTaken("without a rate", "a3 a4 a5 a6 a7")
}

func TestRateNeedsLevel4(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{}, proto.GroupSettings{})
	want(t, "rate", l.configure(withRates(proto.GroupSettings{}, "1/s", 0, "", 0)), errs.BadRequest)
	want(t, "key rate", l.configure(withRates(proto.GroupSettings{}, "", 0, "1/s", 0)), errs.BadRequest)
}

// A long poll is due when both a token and a message are available, and at no other time.
func TestRateWakesLongPolls(t *testing.T) {
	for name, s := range map[string]proto.GroupSettings{
		"group": withRates(proto.GroupSettings{}, "1/m", 0, "", 0), "ordered": withRates(proto.GroupSettings{Ordered: true}, "1/m", 0, "", 0), "key": withRates(proto.GroupSettings{}, "", 0, "1/m", 0),
	} {
		t.Run(name, func(t *testing.T) {
			l := openBacklog(t, feature.Level4, Options{}, s)
			poll := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Park: true}
			check := func(what string, waits bool, due time.Duration) {
				t.Helper()
				parked, err := l.e.Park(poll, l.now, func() {})
				at, ok := l.e.NextDue("t", "g")
				if err != nil || parked != waits || ok != (due > 0) || ok && at != testStart.Cluster+due.Milliseconds() {
					t.Errorf("%s: waits: %t, due after %d ms: %t, %v", what, parked, at-testStart.Cluster, ok, err)
				}
			}
			publish := &proto.Publish{Topic: "t", Messages: []proto.NewMessage{keyedMessage(proto.HeaderKey, "a")}}
			publish.Messages[0].Retention = 0
			l.do(publish)
			l.settle(proto.Settle{Op: proto.Acknowledge}, l.wantTaken("first", "a0")...)
			check("without a message", true, 0)
			l.do(publish)
			want(t, "groups woken by the publish, and rescheduled", fmt.Sprint(len(l.fx.Deliverable), len(l.fx.Due)), "0 1")
			check("without a token", true, time.Minute)
			l.pass(time.Minute)
			check("with both", false, time.Minute)
			l.do(&proto.Tick{})
			want(t, "groups woken by the token", len(l.fx.Deliverable), 1)
		})
	}
}

func TestKeyRate(t *testing.T) {
	l := openBacklog(t, feature.Level4, Options{}, withRates(proto.GroupSettings{}, "", 0, "1/m", 2))
	l.send(proto.HeaderKey, slices.Repeat([]string{"a"}, 1000)...)
	l.send(proto.HeaderKey, "b", "", "", "")
	l.settle(proto.Settle{Op: proto.Acknowledge}, l.wantTaken("a's burst and the other keys", "a0 a1 b1000 1001 1002 1003")...)
	l.restart()
	want(t, "stored buckets", rowCount(t, l.e, store.RowBucket), 2)
	want(t, "limited", l.rateLimited(), true)
	a, err := l.e.Query(proto.Query{Kind: proto.QueryGroupKeys, Topic: "t", Group: "g", Max: 1})
	if err != nil || len(a.Keys) != 1 || a.Keys[0].State != proto.KeyLimited || a.Keys[0].NextAt != l.now.Wall+60_000 {
		t.Errorf("keys: %+v, %v", a.Keys, err)
	}
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true})
	l.wantTaken("a seek refills no bucket", "b1000 1001 1002 1003")

	l.pass(2 * time.Minute)
	l.do(&proto.Tick{})
	l.restart()
	want(t, "stored buckets of an idle group", rowCount(t, l.e, store.RowBucket), 0)
	for _, remove := range []proto.Command{&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{}}, &proto.GroupDelete{Topic: "t", Group: "g"}, &proto.TopicDelete{Topic: "t"}} {
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: new(withRates(proto.GroupSettings{}, "", 0, "1/m", 2))})
		l.take(1)
		l.checkpoint()
		want(t, "stored buckets", rowCount(t, l.e, store.RowBucket), 1)
		l.do(remove)
		l.restart()
		want(t, fmt.Sprintf("stored buckets after %T", remove), rowCount(t, l.e, store.RowBucket), 0)
	}
}

func TestCoalescedMessagesTakeNoToken(t *testing.T) {
	l := openBacklog(t, feature.Level4, Options{}, withRates(proto.GroupSettings{}, "1/h", 3, "1/h", 2))
	l.send(proto.HeaderConcurrencyKey, "a", "a", "a", "b")
	l.settle(proto.Settle{Op: proto.AcknowledgeCoalesced, Coalesced: 2}, l.wantTaken("holders", "a0 b3")...)
	l.send(proto.HeaderConcurrencyKey, "a", "c")
	l.wantTaken("the last token", "a4")
}

// TestRateModel checks random receives, retries and restarts against the history of deliveries: no interval exceeds a limit, and no receive
// or long poll withholds a message that the limits allow. A second replica restarts and installs snapshots, and must agree.
//
//tier:models
func TestRateModel(t *testing.T) {
	eachKeyedSeed(t, func(t *testing.T, r *rand.Rand) {
		a, b := openTest(t, Options{}), openTest(t, Options{residentSlots: -1, RecentBytes: -1, indexBytes: -1, segmentMessages: 4})
		defer func() { a.close(); b.close() }()
		do := func(c proto.Command) proto.Result {
			t.Helper()
			b.now = a.now
			x, y := a.do(c), b.do(c)
			_, hashA := a.e.StateHash()
			if _, hashB := b.e.StateHash(); !bytes.Equal(proto.AppendResult(nil, &x), proto.AppendResult(nil, &y)) || hashA != hashB {
				t.Fatalf("entry %d, %T: the replicas differ: %s and %s", len(a.entries), c, keysAndOffsets(x.Deliveries), keysAndOffsets(y.Deliveries))
			}
			return x
		}
		group := &rateHistory{perSecond: oneOf[int64](r, 0, 7, 30), burst: 1 + r.Int64N(4)}
		perKey := rateHistory{perSecond: oneOf[int64](r, 0, 3, 3), burst: 1 + r.Int64N(3)}
		keys := map[string]*rateHistory{"": {}, "a": new(perKey), "b": new(perKey), "c": new(perKey)}
		s := withRates(proto.GroupSettings{Fair: r.IntN(2) == 0, Ordered: r.IntN(2) == 0}, group.String(), uint64(group.burst), perKey.String(), uint64(perKey.burst))
		do(&proto.Init{ClusterID: "c", Level: feature.Level4})
		do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &s})

		waiting := map[proto.MessageID]string{} // the keys of the undelivered and released messages
		var ids []proto.MessageID
		allowed := func(key string) bool { return group.allows(a.now.Cluster) && keys[key].allows(a.now.Cluster) }
		anyAllowed := func() bool {
			return slices.ContainsFunc(ids, func(id proto.MessageID) bool { key, ok := waiting[id]; return ok && allowed(key) })
		}
		delivered := func(ds []proto.Delivery) {
			for _, d := range ds {
				key := waiting[d.ID]
				if !allowed(key) {
					t.Fatalf("entry %d: a delivery of key %q exceeds %+v or %+v", len(a.entries), key, group, keys[key])
				}
				group.times, keys[key].times = append(group.times, a.now.Cluster), append(keys[key].times, a.now.Cluster)
			}
		}
		settle := func(ds []proto.Delivery) {
			for _, d := range ds {
				op := oneOf(r, proto.Acknowledge, proto.Acknowledge, proto.Release)
				do(&proto.Settle{Topic: "t", Group: "g", Op: op, Receipts: []proto.Receipt{d.Receipt}})
				if op == proto.Acknowledge {
					delete(waiting, d.ID)
				}
			}
		}
		for range 300 {
			switch op := r.IntN(100); {
			case op < 25 || len(ids) == 0:
				key := oneOf(r, "a", "a", "a", "b", "c", "")
				published := do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{keyedMessage(proto.HeaderKey, key)}}).Published
				ids, waiting[published.ID(0)] = append(ids, published.ID(0)), key
			case op < 55:
				c := &proto.Receive{Topic: "t", Group: "g", Max: 1 + r.IntN(5), Visibility: time.Hour}
				expected := anyAllowed()
				parked, err := a.e.Park(c, a.now, nil)
				ds := do(c).Deliveries
				if err != nil || parked == expected || len(ds) > 0 != expected {
					t.Fatalf("entry %d: deliverable: %t, a long poll waits: %t, %d received, %v", len(a.entries), expected, parked, len(ds), err)
				}
				delivered(ds)
				settle(ds)
			case op < 62:
				id := oneOf(r, ids...)
				got := do(&proto.ReceiveID{Topic: "t", Group: "g", ID: id, Visibility: time.Hour})
				if got.Code == errs.DeliveryRateLimit {
					key, at := waiting[id], a.now.Cluster+got.RetryAfter.Milliseconds()
					if !group.allows(at) || !keys[key].allows(at) || group.allows(at-1) && keys[key].allows(at-1) {
						t.Fatalf("entry %d: retry after %v", len(a.entries), got.RetryAfter)
					}
				}
				delivered(got.Deliveries)
				settle(got.Deliveries)
			case op < 64:
				b.checkpoint()
			case op < 66:
				b.close()
				b.open()
			case op < 67:
				a.checkpoint()
				if index, _ := a.e.StateHash(); b.e.Durable().Index < index {
					if err := install(b.e, a.e, new(atomic.Uint64)); err != nil {
						t.Fatal(err)
					}
				}
			default:
				a.pass(oneOf[time.Duration](r, 1, 20, 33, 100, 333) * time.Millisecond)
			}
		}
		if len(group.times) == 0 || a.fullHash() != b.fullHash() {
			t.Errorf("%d deliveries, or the stored rows differ", len(group.times))
		}
	})
}

// rateHistory is a rate limit by its definition: no interval has more deliveries than the burst plus the rate times its length.
type rateHistory struct {
	perSecond, burst int64
	times            []int64
}

func (h *rateHistory) String() string {
	if h.perSecond == 0 {
		return ""
	}
	return fmt.Sprint(h.perSecond, "/s")
}

func (h *rateHistory) allows(now int64) bool {
	for i, from := range h.times {
		if h.perSecond > 0 && 1000*(int64(len(h.times)-i)+1-h.burst) > h.perSecond*(now-from) {
			return false
		}
	}
	return true
}
