package engine

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// send publishes one message for each key.
func (l backlogLog) send(header string, keys ...string) proto.Published {
	p := &proto.Publish{Topic: "t"}
	for _, key := range keys {
		p.Messages = append(p.Messages, keyedMessage(header, key))
	}
	return l.do(p).Published
}

// take returns the deliveries, and their bodies and offsets as text.
func (l backlogLog) take(n int) ([]proto.Delivery, string) {
	l.t.Helper()
	ds := l.do(&proto.Receive{Topic: "t", Group: "g", Max: n, Visibility: time.Minute}).Deliveries
	if err := l.e.Load(ds); err != nil {
		l.t.Fatal(err)
	}
	return ds, keysAndOffsets(ds)
}

func keysAndOffsets(ds []proto.Delivery) string {
	var names []string
	for _, d := range ds {
		names = append(names, fmt.Sprint(string(d.Body), d.Receipt.Offset))
	}
	return strings.Join(names, " ")
}

func (l backlogLog) settle(s proto.Settle, ds ...proto.Delivery) proto.Result {
	s.Topic, s.Group = "t", "g"
	for _, d := range ds {
		s.Receipts = append(s.Receipts, d.Receipt)
	}
	return l.do(&s)
}

func TestOrderedKeyWaitsForItsFailingMessage(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{}, proto.GroupSettings{Ordered: true, MaxDeliveries: 2, Park: settings.On})
	l.send(proto.HeaderKey, "a", "a", "b", "", "", "b")
	peek, _ := l.e.Query(proto.Query{Kind: proto.QueryPeek, Topic: "t", Group: "g", Max: 10})
	want(t, "peek", keysAndOffsets(peek.Messages), "a0 b2 3 4")
	ds, got := l.take(10)
	want(t, "first messages", got, "a0 b2 3 4")
	l.settle(proto.Settle{Op: proto.Release, Visibility: 5 * time.Second, Reason: "no"}, ds[0])
	l.settle(proto.Settle{Op: proto.Acknowledge}, ds[1:]...)
	_, got = l.take(10)
	want(t, "while a0 waits", got, "b5")

	a, err := l.e.Query(proto.Query{Kind: proto.QueryGroupKeys, Topic: "t", Group: "g", Max: 1})
	if err != nil || len(a.Keys) != 1 || a.Next != 2 {
		t.Fatalf("keys: %+v, %v", a, err)
	}
	k := a.Keys[0]
	want(t, "the blocked key", fmt.Sprintln(k.Key, k.State, k.Ready, k.Inflight, k.Waiting, k.Count, k.Error, k.ID == ds[0].ID), "a failing 1 0 1 1 no true\n")
	if decoded, err := proto.DecodeAnswer(proto.AppendAnswer(nil, &a)); err != nil || !reflect.DeepEqual(decoded.Keys, a.Keys) {
		t.Errorf("decoded keys: %+v, %v", decoded.Keys, err)
	}

	l.restart()
	l.pass(5 * time.Second)
	ds, got = l.take(10)
	want(t, "the retry", got, "a0")
	want(t, "a long poll waits", l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Park: true}).Parked, true)
	l.settle(proto.Settle{Op: proto.Release}, ds...)
	want(t, "groups woken by the dead letter", len(l.fx.Deliverable), 1)
	_, got = l.take(10)
	want(t, "after the dead letter", got, "a1")
	want(t, "XREADGROUP", l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}}).Code, errs.KeyedGroup)
}

// A plain group that becomes ordered waits for the leases that a key has, and retries them in publish order.
func TestLiveGroupBecomesOrdered(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{}, proto.GroupSettings{})
	set := func(ordered bool) {
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Ordered: ordered}, Only: proto.OnlyOrdered})
	}
	l.send(proto.HeaderKey, "a", "a", "a", "a", "b")
	ds, _ := l.take(2)
	set(true)
	l.settle(proto.Settle{Op: proto.Release}, ds[1])
	others, got := l.take(10)
	want(t, "while a0 is leased", got, "b4")
	l.settle(proto.Settle{Op: proto.Acknowledge}, others...)
	l.pass(time.Second)
	l.settle(proto.Settle{Op: proto.Release}, ds[0])
	for _, next := range []string{"a0", "a1"} {
		ds, got = l.take(10)
		want(t, "retry", got, next)
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
	}
	set(false)
	_, got = l.take(10)
	want(t, "plain again", got, "a2 a3")
}

// Messages that are acknowledged behind a blocked key do not count against the topic's depth limit.
func TestBlockedKeyDoesNotFillTheTopic(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{}, proto.GroupSettings{Ordered: true})
	l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: true, DepthMax: 3}})
	l.send(proto.HeaderKey, "a", "a")
	l.take(1)
	for i := range 10 {
		l.send(proto.HeaderKey, "b")
		ds, got := l.take(10)
		want(t, "delivered", got, fmt.Sprint("b", 2+i))
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
	}
}

func TestFairKeysTakeTurns(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{}, proto.GroupSettings{Fair: true})
	l.send(proto.HeaderKey, slices.Repeat([]string{"a"}, 100)...)
	l.send(proto.HeaderKey, "b", "b", "c")
	_, got := l.take(2)
	want(t, "first receive", got, "a0 b100")
	l.restart()
	_, got = l.take(5)
	want(t, "after a restart", got, "c102 a1 b101 a2 a3")
	l.do(&proto.GroupDelete{Topic: "t", Group: "g"})
	l.checkpoint()
	want(t, "turns of a deleted group", rowCount(t, l.e, store.RowTurn), 0)
}

// Expired messages behind a blocked cursor must not use up the look-ahead.
func TestLookAheadCountsOnlyUnacknowledgedMessages(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{lookAhead: 4}, proto.GroupSettings{Ordered: true})
	l.send(proto.HeaderKey, "a", "a")
	ds, _ := l.take(1)
	l.settle(proto.Settle{Op: proto.Release, Visibility: time.Hour}, ds...)
	for i := range 10 {
		m := keyedMessage(proto.HeaderKey, "b")
		m.Retention = time.Second
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{m}})
		ds, got := l.take(1)
		want(t, "delivered", got, fmt.Sprint("b", 2+i))
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
		l.pass(time.Second)
	}
	l.send(proto.HeaderKey, "a", "a", "c")
	_, got := l.take(1)
	want(t, "beyond the look-ahead", got, "")
}

func TestDelayedAndRedrivenMessagesKeepTheirKeys(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{RecentBytes: -1}, proto.GroupSettings{Ordered: true, MaxDeliveries: 1, Park: settings.On, ParkedRetention: 24 * time.Hour})
	l.send(proto.HeaderKey, "a")
	ds, _ := l.take(1)
	l.settle(proto.Settle{Op: proto.Release}, ds...)
	l.pass(2 * time.Hour)
	delayed := keyedMessage(proto.HeaderKey, "a")
	delayed.Delay = time.Second
	l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{delayed, delayed}})
	l.restart() // the dead letter's block is gone
	l.pass(time.Second)
	ds, got := l.take(10)
	want(t, "delayed", got, "a1")
	l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1})
	_, got = l.take(10)
	want(t, "while a1 is leased", got, "")
	l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
	_, got = l.take(10)
	want(t, "redriven", got, "a0")
}

func TestConcurrencyKeyCoalesces(t *testing.T) {
	for _, s := range []proto.GroupSettings{{MaxDeliveries: 3}, {MaxDeliveries: 3, Fair: true}} {
		l := openBacklog(t, proto.KeyLevel, Options{}, s)
		l.send(proto.HeaderConcurrencyKey, "a", "b", "a")
		ds, got := l.take(10)
		want(t, "holders", got, "a0 b1")
		l.restart()
		third := l.send(proto.HeaderConcurrencyKey, "a")
		want(t, "by ID", l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: third.ID(0), Visibility: time.Minute}).Code, errs.Coalesced)
		for _, s := range []proto.Settle{{Op: proto.Acknowledge}, {Op: proto.AcknowledgeCoalesced, Coalesced: 1}} {
			r := l.settle(s, ds[0])
			want(t, "an acknowledgement that covers too few", fmt.Sprint(r.Codes, r.Count), "[concurrency_coalesced_pending] 2")
		}
		want(t, "one that covers all", fmt.Sprint(l.settle(proto.Settle{Op: proto.AcknowledgeCoalesced, Coalesced: 2}, ds...).Codes), "[ok ok]")

		// A redelivery covers what was coalesced before. Nothing is coalesced into the last one.
		l.send(proto.HeaderConcurrencyKey, "a", "a")
		for range 2 {
			ds, got = l.take(10)
			want(t, "holder", got, "a4")
			l.settle(proto.Settle{Op: proto.Release}, ds...)
		}
		ds, _ = l.take(10)
		l.send(proto.HeaderConcurrencyKey, "a")
		_, got = l.take(10)
		want(t, "beside a last delivery", got, "")
		want(t, "its acknowledgement", fmt.Sprint(l.settle(proto.Settle{Op: proto.Acknowledge}, ds...).Codes), "[ok]")
		l.pass(time.Second)
		ds, got = l.take(10)
		want(t, "the message that waited", fmt.Sprintln(got, ds[0].Count), "a6 1\n")
	}
}

func TestHandoffIsNotAFailure(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{}, proto.GroupSettings{MaxDeliveries: 2})
	l.send(proto.HeaderKey, "")
	for i := range 2 * life.BackoffFrom {
		ds, _ := l.take(1)
		if len(ds) != 1 || int(ds[0].Count) != i+1 || int(ds[0].Handoffs) != i {
			t.Fatalf("after %d handoffs: %+v", i, ds)
		}
		want(t, "accepted", l.settle(proto.Settle{Op: proto.HandOff}, ds...).Count, int64(1))
	}
	l.restart()
	ds, _ := l.take(1)
	if r, err := proto.DecodeResult(proto.AppendResult(nil, &proto.Result{Deliveries: ds})); err != nil || r.Deliveries[0].Handoffs != 2*life.BackoffFrom {
		t.Errorf("decoded: %+v, %v", r, err)
	}
	l.settle(proto.Settle{Op: proto.Release}, ds...)
	ds, got := l.take(1)
	want(t, "the second attempt, without backoff", got, "0")
	g := group.Of(l.e.shard.Topics.ByName["t"]).ByName["g"]
	for lease := g.Unacked.Find(0); lease.Handoffs() < limits.HandoffsMax; ds[0].Receipt.Epoch = lease.Epoch() {
		g.Leases.HandOff(0, lease, l.now.Cluster)
		g.Unacked.Apply(0, lease, lease.Deliver(life.Lease{Epoch: lease.Epoch(), Start: l.now.Cluster, Deadline: l.now.Cluster + 60_000}, life.SuspectFrom))
	}
	want(t, "accepted beyond the limit", l.settle(proto.Settle{Op: proto.HandOff}, ds...).Count, int64(0))
	_, got = l.take(1)
	want(t, "after the last attempt", got, "")
}

func TestHold(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{}, proto.GroupSettings{MaxConcurrency: 2})
	hold := func(key, idempotencyKey string) string {
		m := keyedMessage(proto.HeaderConcurrencyKey, key)
		m.Key = idempotencyKey
		r := l.do(&proto.Hold{Topic: "t", Group: "g", Visibility: time.Second, Publish: &proto.Publish{Topic: "t", Messages: []proto.NewMessage{m}}})
		return fmt.Sprint(r.Codes, len(r.Deliveries), r.Published.Count)
	}
	want(t, "held", hold("a", "1"), "[ok] 1 1")
	want(t, "duplicate", hold("a", "1"), "[duplicate] 0 1")
	want(t, "coalesced", hold("a", "2"), "[coalesced] 0 1")
	want(t, "another key", hold("b", "3"), "[ok] 1 1")
	want(t, "at the limit", hold("c", "4"), "[concurrency_limit] 0 1")
	l.pass(time.Second)
	_, got := l.take(2)
	want(t, "after the holds have ended", got, "c3 a0")
}

func TestKeysNeedTheirLevel(t *testing.T) {
	l := openBacklog(t, feature.Level2, Options{}, proto.GroupSettings{})
	l.send(proto.HeaderConcurrencyKey, "a", "a")
	ds, got := l.take(2)
	want(t, "deliveries", got, "a0 a1")
	for _, c := range []proto.Command{
		&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{KeyConcurrency: 1}},
		&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{}, Only: proto.OnlyFair},
		&proto.Settle{Topic: "t", Group: "g", Op: proto.HandOff, Receipts: []proto.Receipt{ds[0].Receipt}},
		&proto.Settle{Topic: "t", Group: "g", Op: proto.AcknowledgeCoalesced, Receipts: []proto.Receipt{ds[0].Receipt}},
	} {
		want(t, fmt.Sprintf("%+v", c), l.do(c).Code, errs.BadRequest)
	}
}

// Within a key's turn the lower offset goes first, also if it takes an expiry to make that its deployment's next message.
func TestRetryOvertakesWithinATurn(t *testing.T) {
	l := openBacklog(t, proto.KeyLevel, Options{}, proto.GroupSettings{Fair: true})
	p := &proto.Publish{Topic: "t"}
	for _, deployment := range []string{"x", "y", "y", "x"} {
		m := keyedMessage(proto.HeaderKey, "a")
		m.Deployment = deployment
		p.Messages = append(p.Messages, m)
	}
	p.Messages[3].Retention = 5 * time.Second
	l.do(p)
	receive := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}
	l.settle(proto.Settle{Op: proto.Release, Visibility: time.Second}, l.do(receive).Deliveries...)
	l.pass(2 * time.Second)
	want(t, "before the expiry", keysAndOffsets(l.do(receive).Deliveries), "a1")
	l.do(&proto.Publish{Topic: "t", Messages: p.Messages[1:2]}) // updates the index
	l.pass(5 * time.Second)
	want(t, "after it", keysAndOffsets(l.do(receive).Deliveries), "a0")
}
