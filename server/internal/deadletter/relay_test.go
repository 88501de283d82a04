package deadletter

import (
	"context"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

// A rig is a node with faults, and a relay that runs only when the test asks.
type rig struct {
	*raft.Node
	t     *testing.T
	relay *Relay
	// pusher stores subscriptions, and pushes only if the test starts it.
	pusher *push.Dispatcher
	// afterPublish can replace the result of the relay's publish.
	afterPublish func(*raft.Reply) error
	// beforeQuery can change or fail a query.
	beforeQuery func(*proto.Query) error
	// markErr fails the relay's marks, and routesErr its look-ups of subscriptions.
	markErr, routesErr error
	// expired is gone at the query, and vanished at the load.
	unreadable, expired, vanished proto.MessageID
	reason                        string
	// batches has the size of each publish.
	batches []int
}

func newRig(t *testing.T) *rig {
	r := &rig{Node: nodetest.Start(t, 1)[0], t: t, reason: `no "<stock>"`}
	var err error
	if r.pusher, err = push.New(push.Options{Backend: r.Node, Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.pusher.Close)
	r.relay = New(r, r, hclog.NewNullLogger(), prometheus.NewRegistry())
	r.configure("orders", "failed")
	return r
}

func (r *rig) ProposeAll(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	reply, err := r.Propose(ctx, p)
	r.batches = append(r.batches, len(p.Command))
	if hook := r.afterPublish; hook != nil {
		r.afterPublish, err = nil, hook(&reply)
	}
	return reply, err
}

// Propose has no time limit, so that a busy machine fails no test.
func (r *rig) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	if r.markErr != nil && proto.Kind(p.Command[0]) == new(proto.Announced).Kind() {
		return raft.Reply{}, r.markErr
	}
	return r.Node.Propose(ctx, raft.Proposal{Command: p.Command})
}

func (r *rig) StaleQuery(q proto.Query) (proto.Answer, error) {
	if r.beforeQuery != nil {
		if err := r.beforeQuery(&q); err != nil {
			return proto.Answer{}, err
		}
	}
	a, err := r.Node.StaleQuery(q)
	for i, dead := range a.Parked {
		if dead.Delivery.ID == r.expired {
			a.Parked[i].Delivery = proto.Delivery{Gone: true, Receipt: dead.Delivery.Receipt}
		}
	}
	return a, err
}

func (r *rig) OfTopic(ctx context.Context, topic string) ([]wire.Subscription, error) {
	if r.routesErr != nil {
		return nil, r.routesErr
	}
	return r.pusher.OfTopic(ctx, topic)
}

func (r *rig) Load(ds []proto.Delivery) error {
	if slices.ContainsFunc(ds, func(d proto.Delivery) bool { return d.ID == r.unreadable || d.Gone }) {
		return errs.Of(errs.Internal)
	}
	err := r.Node.Load(ds)
	for i := range ds {
		if ds[i].ID == r.vanished {
			ds[i].Gone, ds[i].Body, err = true, nil, errs.Of(errs.MessageNotFound)
		}
	}
	return err
}

func (r *rig) do(c proto.Command) raft.Reply {
	r.t.Helper()
	reply, err := r.Propose(r.t.Context(), proposal(c))
	if err = failure(reply, err); err != nil {
		r.t.Fatalf("%T: %v", c, err)
	}
	return reply
}

func (r *rig) configure(topic, target string) {
	s := proto.GroupSettings{Park: settings.On, MaxDeliveries: 1}
	settings.Groups.Find(settings.DeadLetterTopicName).Set(&s, settings.Value{Names: strings.Fields(target)})
	r.do(&proto.GroupSet{Topic: topic, Group: "g", Create: true, Settings: &s})
}

// settle receives all of a topic's messages, and ends their leases.
func (r *rig) settle(topic string, op proto.SettleOp) (all []proto.Delivery) {
	for {
		ds := r.do(&proto.Receive{Topic: topic, Group: "g", Max: 100, Visibility: time.Hour}).Deliveries
		if len(ds) == 0 {
			return all
		}
		s := proto.Settle{Topic: topic, Group: "g", Op: op, Reason: r.reason}
		for _, d := range ds {
			s.Receipts = append(s.Receipts, d.Receipt)
		}
		r.do(&s)
		all = append(all, ds...)
	}
}

func (r *rig) reject(n int, m proto.NewMessage) []proto.Delivery {
	m.RetentionDefault = true
	r.do(&proto.Publish{Topic: "orders", Messages: slices.Repeat([]proto.NewMessage{m}, n)})
	return r.settle("orders", proto.Reject)
}

// expect runs the relay once, and consumes the n new notices.
func (r *rig) expect(n int) []wire.DeadLetterNotice {
	r.t.Helper()
	r.relay.Due(r.t.Context())
	notices := r.consume()
	if len(notices) != n {
		r.t.Fatalf("%d notices, want %d", len(notices), n)
	}
	return notices
}

func (r *rig) consume() []wire.DeadLetterNotice {
	r.t.Helper()
	ds := r.settle("failed", proto.Acknowledge)
	notices := make([]wire.DeadLetterNotice, len(ds))
	for i, d := range ds {
		if err := json.Unmarshal(d.Body, &notices[i]); err != nil {
			r.t.Fatal(err)
		}
	}
	return notices
}

func (r *rig) expectWaiting(want int) {
	r.t.Helper()
	n := 0
	for g := range r.relay.groups {
		n += g.Parked
	}
	if n != want {
		r.t.Fatalf("%d dead letters wait for a notice, want %d", n, want)
	}
}

func TestNoticeContent(t *testing.T) {
	r := newRig(t)
	largest := strings.Repeat("7", limits.NoticePayloadBytesMax)
	for _, c := range []struct{ contentType, body, payload, binary string }{
		{"application/json; charset=utf-8", `{"id": 12345678901234567890}`, `{"id":12345678901234567890}`, ""},
		{"application/json", `{"id"`, "", `{"id"`},
		{"application/json", "\"\xff\"", "", "\"\xff\""},
		{"text/plain", "é\n", `"é\n"`, ""},
		{"image/png", "1", "", "1"},
		{"application/json", largest, largest, ""},
		{"application/json", largest + "7", "", ""},
	} {
		m := proto.NewMessage{ContentType: c.contentType, Body: []byte(c.body), Headers: []proto.Header{{Name: proto.HeaderKey, Value: "k"}}}
		id := proto.NewSealer(r.Secret()).MessageID(r.reject(1, m)[0].ID)
		got := r.expect(1)[0]
		want := wire.DeadLetterNotice{Topic: "orders", Group: "g", MessageID: id, Key: "k", Reason: "rejected", Error: `no "<stock>"`,
			Deliveries: 1, ParkedAt: got.ParkedAt, ContentType: c.contentType, Bytes: int64(len(c.body)),
			Payload: []byte(c.payload), PayloadBase64: []byte(c.binary)}
		if string(encode(got)) != string(encode(want)) || time.Since(got.ParkedAt).Abs() > time.Hour {
			t.Errorf("got  %.400s\nwant %.400s", encode(got), encode(want))
		}
	}
}

func TestOneNoticeForEachParking(t *testing.T) {
	r := newRig(t)
	r.reject(2*pageMax+1, proto.NewMessage{})
	r.afterPublish = func(*raft.Reply) error { return errs.Of(errs.OutcomeUnknown) }
	r.expect(1)
	r.expect(2 * pageMax)
	r.expectWaiting(0)

	failAgain := func(*raft.Reply) error {
		r.do(&proto.Parked{Topic: "orders", Group: "g", Op: proto.Redrive, Max: 1})
		r.settle("orders", proto.Release)
		return nil
	}
	_ = failAgain(nil)
	r.afterPublish = failAgain // between the notice and its mark
	for deliveries := uint32(2); deliveries <= 3; deliveries++ {
		if n := r.expect(1)[0]; n.Deliveries != deliveries {
			t.Errorf("want delivery %d: %+v", deliveries, n)
		}
	}
	r.expectWaiting(0)
}

func TestCrashedWorkerInAnIdleCluster(t *testing.T) {
	r := newRig(t)
	r.do(&proto.Publish{Topic: "orders", Messages: []proto.NewMessage{{RetentionDefault: true, Deployment: "v1"}}})
	r.do(&proto.Receive{Topic: "orders", Group: "g", Max: 1, Visibility: time.Second})
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() { r.relay.Run(ctx); close(stopped) }()
	defer func() { cancel(); <-stopped }()
	poll := proto.Receive{Topic: "failed", Group: "g", Deployment: "v1", Max: 1, Visibility: time.Minute}
	reply, err := r.Node.Propose(ctx, raft.Proposal{Command: poll.AppendTo(nil), Wait: time.Minute})
	if len(reply.Deliveries) != 1 || !strings.Contains(string(reply.Deliveries[0].Body), `"reason":"lease_expired"`) {
		t.Fatalf("%+v, %v", reply, err)
	}
}

func TestFullTarget(t *testing.T) {
	r := newRig(t)
	r.do(&proto.TopicSet{Topic: "failed", Create: true, Settings: &proto.TopicSettings{DepthMax: 7, DropAcknowledged: true}})
	r.reject(20, proto.NewMessage{})
	r.relay.Due(t.Context())
	r.batches = nil
	r.relay.Due(t.Context())
	if len(r.batches) != 1 {
		t.Errorf("%d publishes to a full topic", len(r.batches))
	}
	r.expect(7)
	r.expectWaiting(13)
	r.expect(7)
	r.do(&proto.Advance{By: 72 * time.Hour}) // beyond the messages' retention
	r.expect(6)
	r.expectWaiting(0)
}

func TestOneDeadLetterBlocksNoOther(t *testing.T) {
	r := newRig(t)
	r.do(&proto.TopicSet{Topic: "failed", Create: true, Settings: &proto.TopicSettings{MessageBytesMax: 400}})
	r.reason = strings.Repeat("é", 500)
	r.unreadable = r.reject(3, proto.NewMessage{Body: make([]byte, 400)})[0].ID
	if n := r.expect(2)[0]; n.PayloadBase64 != nil || n.Bytes != 400 || !strings.HasSuffix(n.Error, "éé") {
		t.Errorf("%+v", n)
	}
	r.unreadable = proto.MessageID{}
	r.do(&proto.TopicSet{Topic: "failed", Settings: &proto.TopicSettings{}})
	r.afterPublish = func(reply *raft.Reply) error {
		reply.Codes = []errs.Code{errs.CellUnavailable}
		return nil
	}
	r.expect(1)
	r.expectWaiting(1)
}

func TestFailedNoticeCausesNone(t *testing.T) {
	r := newRig(t)
	r.configure("failed", "orders")
	r.reject(1, proto.NewMessage{})
	r.relay.Due(t.Context())
	r.settle("failed", proto.Reject)
	r.expectWaiting(1)
	r.expect(0)
	r.expectWaiting(0)
	if ds := r.settle("orders", proto.Acknowledge); len(ds) > 0 {
		t.Errorf("a notice of a notice: %s", ds[0].Body)
	}
}
