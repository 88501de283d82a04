package push

import (
	"encoding/json"
	"fmt"
	"io"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// An inline push is a CloudEvent in binary mode under a lease; acknowledged, it never comes again.
func TestInline(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "billing", URL: app.URL + "/hook?x=1", BearerToken: "t0ken"})
	begun := time.Now().Add(-time.Second)
	id := r.publish("orders", `{"id":7}`, "Content-Type", "application/json; charset=utf-8", "traceparent", "00-a-b-01", "tracestate", "k=v", "X-App", "one")
	p := app.next()
	for name, want := range map[string]string{
		"ce-specversion": "1.0", "ce-type": "com.vercel.queue.v2beta", "ce-source": "/topic/orders/consumer/billing", "ce-id": id,
		"ce-vqsqueuename": "orders", "ce-vqsconsumergroup": "billing", "ce-vqsmessageid": id, "ce-vqsregion": "iad1", "ce-vqsdeliverycount": "1",
		"Content-Type": "application/json; charset=utf-8", "Authorization": "Bearer t0ken", "User-Agent": "tercet/test", "Sec-Fetch-Site": "same-origin",
		"x-vercel-queue-traceparent": "00-a-b-01", "x-vercel-queue-tracestate": "k=v", "tercet-header-x-app": "one", "webhook-id": id,
	} {
		if got := p.Header.Values(name); len(got) != 1 || got[0] != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
	if p.Method != http.MethodPost || p.URL.String() != "/hook?x=1" || string(p.body) != `{"id":7}` {
		t.Errorf("%s %s %q", p.Method, p.URL, p.body)
	}
	at := func(name string) time.Time {
		v, err := time.Parse(time.RFC3339, p.Header.Get(name))
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		return v
	}
	if c := at("ce-vqscreatedat"); c.Before(begun) || c.After(time.Now()) || !at("ce-time").Equal(c) {
		t.Errorf("created at %v, time %v", c, at("ce-time"))
	}
	if life := at("ce-vqsexpiresat").Sub(at("ce-vqscreatedat")); life != 24*time.Hour {
		t.Errorf("expires after %v", life)
	}
	if ends := at("ce-vqsvisibilitydeadline"); ends.Before(begun.Add(time.Minute-time.Second)) || ends.After(time.Now().Add(time.Minute+time.Second)) {
		t.Errorf("the lease ends at %v", ends)
	}
	r.ack(p)
	p.reply(200)
	r.acknowledged("orders", "billing", 1)
	r.advance(2 * time.Hour)
	r.settled()
	app.none()
}

// Headers of the message are pushed as often as they were sent, and with bytes beyond ASCII.
func TestHeadersOfTheMessage(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL})
	r.publish("orders", "m", "X-Tag", "one", "X-Tag", "two, three", "X-Name", "caf\xe9")
	p := app.next()
	if got := p.Header.Values("tercet-header-x-tag"); !slices.Equal(got, []string{"one", "two, three"}) {
		t.Errorf("x-tag: %q", got)
	}
	if got := p.Header.Values("tercet-header-x-name"); !slices.Equal(got, []string{"caf\xe9"}) {
		t.Errorf("x-name: %q", got)
	}
	r.ack(p)
	p.reply(200)
	// An entry that never expires names no time at which it does: to its handler it would have been over for long.
	if _, err := apply(t.Context(), r.node, &proto.StreamAdd{Key: "orders", Fields: [][]byte{[]byte("name"), []byte("value")}}); err != nil {
		t.Fatal(err)
	}
	p = app.next()
	if got := p.Header.Values("ce-vqsexpiresat"); len(got) > 0 || p.Header.Get("ce-vqscreatedat") == "" {
		t.Errorf("expires at %q", got)
	}
	r.ack(p)
	p.reply(200)
}

// The end of a lease is told by the clock that the endpoint has, which a virtual one may be far ahead of.
func TestDeadlineUnderAVirtualClock(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL})
	r.advance(48 * time.Hour)
	r.publish("orders", "m")
	p := app.next()
	ends, err := time.Parse(time.RFC3339, p.Header.Get("ce-vqsvisibilitydeadline"))
	if err != nil || ends.After(time.Now().Add(time.Minute)) {
		t.Errorf("a lease of a minute ends at %v, %v", ends, err)
	}
	r.ack(p)
	p.reply(200)
}

// A 2xx is no acknowledgement: what nobody acknowledged comes again when its lease is over, and not before.
func TestAnswerWithoutAcknowledgement(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), LeaseSeconds: new(int64(100))})
	r.publish("orders", "m")
	app.next().reply(200)
	r.settled()
	r.advance(90 * time.Second)
	r.hidden("orders", "g")
	app.none()
	r.advance(11 * time.Second)
	p := app.next()
	if got := p.Header.Get("ce-vqsdeliverycount"); got != "2" {
		t.Errorf("delivery count %s", got)
	}
	r.ack(p)
	p.reply(200)
}

// What its handler has acknowledged never comes again, though the connection breaks before the answer.
func TestAcknowledgedAndCutOff(t *testing.T) {
	r := newRig(t)
	var handled atomic.Int32
	app := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		r.ack(&pushed{Request: q})
		if handled.Add(1) > 1 { // the first one leaves a connection that can be used again
			panic(http.ErrAbortHandler)
		}
	}))
	defer app.Close()
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL})
	for n := range uint64(2) {
		r.publish("orders", "m")
		r.acknowledged("orders", "g", n+1)
		r.settled()
	}
	if n := handled.Load(); n != 2 {
		t.Errorf("2 messages were handled %d times", n)
	}
}

// A failed delivery comes again retryAfterSeconds later, whatever the lease; a 500 does not touch the breaker.
func TestFailedDelivery(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	s := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(300))})
	r.publish("orders", "m")
	for i, status := range []int{500, 400, 404, 410, 501, 302, 500, 500} {
		p := app.next()
		if got := p.Header.Get("ce-vqsdeliverycount"); got != fmt.Sprint(i+1) {
			t.Errorf("delivery count %s, want %d", got, i+1)
		}
		if got := p.Header.Get("tercet-retry-after-seconds"); got != "300" {
			t.Errorf("the announced retry delay is %q", got)
		}
		p.reply(status, "Location", app.URL+"/elsewhere")
		r.settled()
		r.advance(290 * time.Second)
		r.hidden("orders", "g")
		app.none()
		r.advance(11 * time.Second)
	}
	p := app.next()
	if p.URL.Path != "/" {
		t.Errorf("a redirect was followed to %s", p.URL)
	}
	show, err := r.Subscription(t.Context(), s.ID)
	if err != nil || show.State == nil {
		t.Fatal(show, err)
	}
	if st := show.State; st.State != "active" || st.Breaker != "closed" || st.Failed != 8 || st.Inflight != 1 || !strings.HasPrefix(st.LastError, "HTTP 500") {
		t.Errorf("state %+v", st)
	}
	r.ack(p)
	p.reply(200)
	r.acknowledged("orders", "g", 1)
}

// The lease decides: what the handler has said to the queue holds against a failed answer.
func TestHandlerDecides(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(10))})
	r.publish("orders", "acknowledged, then failed")
	p := app.next()
	r.ack(p)
	p.reply(500)
	r.settled()
	r.publish("orders", "rescheduled, then answered")
	p = app.next()
	if status := r.lease(p, http.MethodPatch, `{"visibilityTimeoutSeconds":600}`); status != 200 {
		t.Fatalf("PATCH: %d", status)
	}
	p.reply(200)
	r.settled()
	r.advance(590 * time.Second)
	r.hidden("orders", "g")
	app.none()
	r.advance(11 * time.Second)
	p = app.next()
	if string(p.body) != "rescheduled, then answered" {
		t.Errorf("pushed %q", p.body)
	}
	// A push whose lease ran out while its handler worked does not undo what came after it.
	r.advance(61 * time.Second)
	q := app.next()
	p.reply(500)
	if status := r.lease(q, http.MethodPatch, `{"visibilityTimeoutSeconds":3000}`); status != 200 {
		t.Errorf("the newer lease is gone: %d", status)
	}
	r.ack(q)
	q.reply(200)
	r.acknowledged("orders", "g", 2)
}

// What does not travel with its push is not leased to anybody who could be in the way, is given to nobody else, and
// counts one delivery.
func TestRoutingOnly(t *testing.T) {
	large := strings.Repeat("x", 300<<10)
	for _, c := range []struct {
		name, body string
		s          wire.Subscription
	}{
		{"large", large, wire.Subscription{}},
		{"empty", "", wire.Subscription{}},
		{"configured", "seven..", wire.Subscription{InlineBytesMax: new(int64(6))}},
		{"v1beta", "small", wire.Subscription{Type: wire.PushV1Beta}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r, app := newRig(t), newEndpointServer(t)
			c.s.Topic, c.s.ConsumerGroup, c.s.URL, c.s.RetryAfterSeconds, c.s.MaxConcurrency = "orders", "g", app.URL, new(int64(50)), new(int64(1))
			r.create(c.s)
			id := r.publish("orders", c.body)
			p := app.next()
			if c.s.Type == wire.PushV1Beta {
				var event struct {
					Type string
					Data struct{ QueueName, ConsumerGroup, MessageID string }
				}
				if err := json.Unmarshal(p.body, &event); err != nil || event.Type != "com.vercel.queue.v1beta" || event.Data.QueueName != "orders" ||
					event.Data.ConsumerGroup != "g" || event.Data.MessageID != id || p.Header.Get("Content-Type") != "application/cloudevents+json" {
					t.Errorf("%v %s, %v", p.Header, p.body, err)
				}
			} else {
				if len(p.body) != 0 || p.ContentLength != 0 || p.receipt() != "" || p.Header.Get("ce-vqsdeliverycount") != "" || p.id() != id {
					t.Errorf("not routing only: %v, %d bytes", p.Header, len(p.body))
				}
			}
			// It counts towards maxConcurrency, and nobody else is given it.
			r.publish("orders", "the next")
			if g := r.group("orders", "g"); g.Inflight != 1 {
				t.Errorf("%d in flight", g.Inflight)
			}
			d, code := r.receiveID("orders", "g", id)
			if code != errs.OK || d.Count != 1 || string(d.Body) != c.body {
				t.Fatalf("receive by id: %v, count %d, %d bytes", code, d.Count, len(d.Body))
			}
			if _, code := r.receiveID("orders", "g", id); code != errs.LeasedElsewhere {
				t.Errorf("a second receive by id: %v", code)
			}
			app.none()
			if ok := r.d.settle("orders", &target{Group: "g"}, d.Receipt, proto.Settle{Op: proto.Acknowledge}); !ok {
				t.Error("the acknowledgement was refused")
			}
			p.reply(200)
			second := app.next()
			// Nobody asks for this one: that is a failed delivery. (A small one travels with its push and has to fail.)
			if second.receipt() == "" {
				second.reply(200)
			} else {
				second.reply(500)
			}
			r.settled()
			r.hidden("orders", "g")
			r.advance(51 * time.Second)
			app.next().reply(500)
			r.settled()
			if g := r.group("orders", "g"); g.Inflight != 0 || g.Acknowledged != 1 {
				t.Errorf("%+v", g)
			}
		})
	}
}

// A routing-only push is not made a second time while its request runs, however long that is.
func TestRoutingOnlyKeepsItsLease(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, InlineBytesMax: new(int64(0)), LeaseSeconds: new(int64(60))})
	r.publish("orders", "m")
	p := app.next()
	push := &push{d: r.d, runner: r.d.runners[SubscriptionID("orders", "g", "")], topic: "orders"}
	sealer := proto.NewSealer(r.node.Secret())
	id, err := sealer.ParseMessageID(p.id())
	if err != nil {
		t.Fatal(err)
	}
	// What the timer does every third of a lease: with the virtual clock that is here and now.
	a, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryGroup, Topic: "orders", Group: "g", Max: 1})
	if err != nil {
		t.Fatal(err)
	}
	push.delivery = proto.Delivery{ID: id, Receipt: proto.Receipt{Topic: topicIncarnation(t, r, "orders"), Group: a.Groups[0].Incarnation, Epoch: 1}}
	for range 5 {
		r.advance(50 * time.Second)
		if !push.settle(proto.Settle{Op: proto.Extend, Visibility: push.lease()}) {
			t.Fatal("the lease is gone")
		}
	}
	app.none()
	if d, code := r.receiveID("orders", "g", p.id()); code != errs.OK || d.Count != 1 {
		t.Errorf("receive by id after four minutes: %v, count %d", code, d.Count)
	}
	if push.settle(proto.Settle{Op: proto.Extend, Visibility: push.lease()}) {
		t.Error("the lease is still the push's after it was taken over")
	}
	p.reply(200)
}

func topicIncarnation(t *testing.T, r *rig, topic string) uint64 {
	t.Helper()
	a, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryTopic, Topic: topic, Max: 1})
	if err != nil || len(a.Topics) != 1 {
		t.Fatal(a, err)
	}
	return a.Topics[0].Incarnation
}

// A poisoned message blocks nobody, at concurrency 1 too, and is given up after maxDeliveries.
func TestPoison(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), MaxConcurrency: new(int64(1)), MaxDeliveries: new(int64(3))})
	r.publish("orders", "poison")
	for i := range 4 {
		r.publish("orders", fmt.Sprint("good ", i))
	}
	good, poison := 0, 0
	for good < 4 || poison < 3 {
		p := app.next()
		app.none() // one at a time
		if string(p.body) == "poison" {
			poison++
			p.reply(500)
			until(t, "the failure to be recorded", func() error {
				if g := r.group("orders", "g"); int(g.Redelivered)+g.Parked+g.Unsettled-g.Inflight < poison {
					return fmt.Errorf("%+v", g)
				}
				return nil
			})
			r.advance(2 * time.Second)
			continue
		}
		good++
		r.ack(p)
		p.reply(200)
	}
	r.settled()
	until(t, "the poisoned message to be given up", func() error {
		r.advance(time.Minute)
		if g := r.group("orders", "g"); g.Acknowledged != 5 && g.Unsettled != 0 {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	app.none()
}

// A topic that is deleted stays deleted, though a subscription to its prefix waits for its messages.
func TestDeletedTopics(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "order*", ConsumerGroup: "g", URL: app.URL})
	topics := []string{"orders", "order-1", "order-2", "order-3"}
	for _, topic := range topics {
		r.publish(topic, "x")
		p := app.next()
		r.ack(p)
		p.reply(200)
	}
	r.settled()
	for _, topic := range topics {
		if err := r.DeleteTopic(t.Context(), topic); err != nil {
			t.Fatal(err)
		}
	}
	until(t, "the lanes to end", func() error {
		r.d.mu.Lock()
		defer r.d.mu.Unlock()
		if r.d.workers > 0 {
			return fmt.Errorf("there are %d", r.d.workers)
		}
		return nil
	})
	for _, topic := range topics {
		if _, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryTopic, Topic: topic, Max: 1}); errs.CodeOf(err) != errs.TopicNotFound {
			t.Errorf("%s is there again: %v", topic, err)
		}
	}
	r.publish("order-1", "again")
	p := app.next()
	r.ack(p)
	p.reply(200)
	r.settled()
}

// Nor does one whose handler asks for a later delivery, as the public client does it: it extends the lease, and answers.
func TestPutOff(t *testing.T) {
	t.Run("inline", func(t *testing.T) { testPutOff(t, 1000) })
	t.Run("routing only", func(t *testing.T) { testPutOff(t, 0) })
}

func testPutOff(t *testing.T, inline int64) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, MaxConcurrency: new(int64(1)), InlineBytesMax: &inline})
	next := func() *pushed {
		t.Helper()
		p := app.next()
		if inline > 0 {
			return p
		}
		req, err := http.NewRequest(http.MethodPost, r.url+"/api/v3/topic/orders/consumer/g/id/"+p.id(), http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Accept", wire.MediaMultipart)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		part, err := multipart.NewReader(res.Body, strings.TrimPrefix(res.Header.Get("Content-Type"), "multipart/mixed; boundary=")).NextPart()
		if err != nil {
			t.Fatalf("receiving it by its ID: %s, %v", res.Status, err)
		}
		if p.body, err = io.ReadAll(part); err != nil {
			t.Fatal(err)
		}
		p.Header.Set("ce-vqsreceipthandle", part.Header.Get(wire.HeaderReceipt))
		p.Header.Set("ce-vqsdeliverycount", part.Header.Get(wire.HeaderDeliveryCount))
		return p
	}
	r.publish("orders", "later")
	p := next()
	later, err := proto.NewSealer(r.node.Secret()).ParseMessageID(p.id())
	if err != nil {
		t.Fatal(err)
	}
	if status := r.lease(p, http.MethodPatch, `{"visibilityTimeoutSeconds":3600}`); status != http.StatusOK {
		t.Fatal(status)
	}
	r.publish("orders", "now")
	app.none()
	p.reply(200, "", `{"status":"success"}`)
	p = next()
	if string(p.body) != "now" {
		t.Errorf("pushed %q", p.body)
	}
	r.ack(p)
	p.reply(200, "", `{"status":"success"}`)
	r.settled()
	a, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryTimeline, Topic: "orders", ID: later, Max: 1})
	if err != nil {
		t.Fatal(err)
	}
	if g := a.Timeline.Groups[0]; g.State != proto.StateWaiting || g.NextAt-g.LeasedAt < time.Hour.Milliseconds() {
		t.Errorf("put off by an hour, it is %v and comes after %d ms", g.State, g.NextAt-g.LeasedAt)
	}
	r.advance(time.Hour + 2*time.Second)
	p = next()
	if string(p.body) != "later" || p.Header.Get("ce-vqsdeliverycount") != "2" {
		t.Errorf("pushed %q for the %sth time", p.body, p.Header.Get("ce-vqsdeliverycount"))
	}
	r.ack(p)
	p.reply(200)
	r.settled()
}

// A message with one delivery is pushed, though its subscription changes in the moment in which it is granted.
func TestChangeLosesNothing(t *testing.T) {
	r := newRig(t)
	var mu sync.Mutex
	pushed := make(map[string]bool)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		pushed[q.Header.Get("ce-vqsmessageid")] = true
		w.WriteHeader(http.StatusInternalServerError)
	}))
	defer app.Close()
	const messages = 100
	w := wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(1))}
	r.create(w)
	published, changed := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(changed)
		for i := int64(1); ; i++ {
			select {
			case <-published:
				return
			default:
			}
			w.RetryAfterSeconds = new(i)
			if _, err := r.CreateSubscription(t.Context(), w, false); err != nil {
				t.Error(err)
			}
		}
	}()
	var ids []string
	for range messages {
		ids = append(ids, r.publish("orders", "m"))
	}
	close(published)
	<-changed
	until(t, "all messages to be given up", func() error {
		if g := r.group("orders", "g"); g.Delivered != messages || g.Unsettled != 0 {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	r.settled()
	mu.Lock()
	defer mu.Unlock()
	for i, id := range ids {
		if !pushed[id] {
			t.Errorf("message %d was given up and never pushed", i)
		}
	}
}

// Nothing is pushed before its initial delay, nor anything before that of the subscription.
func TestInitialDelay(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.publish("orders", "old")
	r.advance(time.Hour)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, InitialDelaySeconds: new(int64(100))})
	r.advance(90 * time.Second)
	r.publish("orders", "new")
	r.hidden("orders", "g")
	app.none()
	r.advance(11 * time.Second)
	p := app.next()
	if string(p.body) != "old" {
		t.Errorf("pushed %q", p.body)
	}
	r.ack(p)
	p.reply(200)
	r.settled()
	r.advance(80 * time.Second)
	app.none()
	r.advance(11 * time.Second)
	p = app.next()
	if string(p.body) != "new" {
		t.Errorf("pushed %q", p.body)
	}
	r.ack(p)
	p.reply(200)
	// Another deployment's subscription holds back nothing of this one.
	before := r.group("orders", "g").Settings
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, DeploymentID: "new", InitialDelaySeconds: new(int64(1000))})
	if s := r.group("orders", "g").Settings; s.InitialDelay != before.InitialDelay || s.NotBefore != before.NotBefore {
		t.Errorf("with another deployment the group's settings are %+v, before %+v", s, before)
	}
	// A delay that is taken back ends.
	late := wire.Subscription{Topic: "late", ConsumerGroup: "g", URL: app.URL, InitialDelaySeconds: new(int64(604800))}
	r.create(late)
	r.publish("late", "m")
	until(t, "the subscription to have set its group", func() error {
		if !r.d.begun(t.Context()) {
			return fmt.Errorf("it does not wait for messages")
		}
		return nil
	})
	late.InitialDelaySeconds = nil
	r.create(late)
	if s := r.group("late", "g").Settings; s.NotBefore != 0 {
		t.Fatalf("without its delay the group's settings are %+v", s)
	}
	p = app.next()
	r.ack(p)
	p.reply(200)
}

// A prefix has one group in each topic, finds topics that come later, and leaves those that a name claims.
func TestWildcard(t *testing.T) {
	r, app, other := newRig(t), newEndpointServer(t), newEndpointServer(t)
	r.publish("order-old", "before")
	r.publish("orde", "no")
	r.publish("orders", "no")
	r.create(wire.Subscription{Topic: "order-*", ConsumerGroup: "g", URL: app.URL})
	r.create(wire.Subscription{Topic: "order-own", ConsumerGroup: "g", URL: other.URL})
	take := func(e *testEndpointServer, topic, body string) {
		t.Helper()
		p := e.next()
		if p.topic() != topic || string(p.body) != body {
			t.Errorf("pushed %q of %s, want %q of %s", p.body, p.topic(), body, topic)
		}
		r.ack(p)
		p.reply(200)
	}
	take(app, "order-old", "before")
	r.publish("order-", "1")
	take(app, "order-", "1")
	r.publish("order-new", "2")
	take(app, "order-new", "2")
	r.publish("order-own", "3")
	take(other, "order-own", "3")
	r.create(wire.Subscription{Topic: "*", ConsumerGroup: "all", URL: other.URL})
	want := []string{"order-old before", "orde no", "orders no", "order- 1", "order-new 2", "order-own 3"}
	for range len(want) {
		p := other.next()
		line := p.topic() + " " + string(p.body)
		if i := slices.Index(want, line); i < 0 {
			t.Errorf("pushed %q", line)
		} else {
			want = slices.Delete(want, i, i+1)
		}
		r.ack(p)
		p.reply(200)
	}
	r.settled()
	app.none()
	other.none()
}

// A lease that a receive by ID took over from a routing-only push ends when the push fails: the message comes again after
// retryAfterSeconds, and not when the SDK's lease would have run out.
func TestRoutingOnlyFailed(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(20)), InlineBytesMax: new(int64(0))})
	id := r.publish("orders", "m")
	for i := range uint32(3) {
		p := app.next()
		if d, code := r.receiveID("orders", "g", id); code != errs.OK || d.Count != i+1 {
			t.Fatalf("receive by id: %v, count %d", code, d.Count)
		}
		p.reply(500)
		r.settled()
		if g := r.group("orders", "g"); g.Inflight != 0 || g.Unsettled != 1 {
			t.Errorf("after a failed push %d are in flight, %d unsettled", g.Inflight, g.Unsettled)
		}
		r.hidden("orders", "g")
		r.advance(21 * time.Second)
	}
	// What the handler settled before it failed stays settled.
	p := app.next()
	d, code := r.receiveID("orders", "g", id)
	if code != errs.OK || !r.d.settle("orders", &target{Group: "g"}, d.Receipt, proto.Settle{Op: proto.Acknowledge}) {
		t.Fatalf("receive by id: %v", code)
	}
	p.reply(500)
	r.settled()
	r.acknowledged("orders", "g", 1)
}

// A 2xx to a routing-only push ends no lease that somebody has taken over: neither one that the handler put off, nor, at the
// last delivery, that of another consumer of the group.
func TestRoutingOnlyAnswered(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), MaxDeliveries: new(int64(2)), InlineBytesMax: new(int64(0))})
	id := r.publish("orders", "m")
	settle := func(d proto.Delivery, s proto.Settle) {
		t.Helper()
		if !r.d.settle("orders", &target{Group: "g"}, d.Receipt, s) {
			t.Error("the lease is gone")
		}
	}
	p := app.next()
	d, code := r.receiveID("orders", "g", id)
	if code != errs.OK {
		t.Fatalf("receive by id: %v", code)
	}
	settle(d, proto.Settle{Op: proto.Extend, Visibility: 10 * time.Minute})
	p.reply(200)
	r.settled()
	r.advance(590 * time.Second)
	r.hidden("orders", "g")
	app.none()
	r.advance(11 * time.Second)
	p = app.next()
	if d, code = r.receiveID("orders", "g", id); code != errs.OK || d.Count != 2 {
		t.Fatalf("receive by id: %v, count %d", code, d.Count)
	}
	p.reply(200)
	r.settled()
	settle(d, proto.Settle{Op: proto.Acknowledge})
	r.acknowledged("orders", "g", 1)
}

// Parked messages that are redriven are pushed, though the subscription parks no more and allows no further delivery, and
// also when they do not travel with their push and their own time is over.
func TestRedriven(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	w := wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(1)), Park: settings.On, ParkedRetentionSeconds: new(int64(7 * 86400))}
	r.create(w)
	want := map[string]string{r.publish("orders", "small"): "small", r.publish("orders", ""): ""}
	for range want {
		app.next().reply(500)
	}
	r.settled()
	w.Park, w.ParkedRetentionSeconds = settings.Unset, nil
	r.create(w)
	r.advance(25 * time.Hour)
	if n, err := r.Redrive(t.Context(), "orders", "g", wire.ParkedChange{All: true}); err != nil || n.Count != 2 {
		t.Fatalf("redriven: %+v, %v", n, err)
	}
	for range len(want) {
		p := app.next()
		body, known := want[p.id()]
		if !known {
			t.Errorf("pushed %s", p.id())
		}
		delete(want, p.id())
		if p.receipt() != "" {
			if string(p.body) != body {
				t.Errorf("pushed %q, want %q", p.body, body)
			}
			r.ack(p)
		} else if d, code := r.receiveID("orders", "g", p.id()); code != errs.OK || d.Count != 2 || string(d.Body) != body ||
			!r.d.settle("orders", &target{Group: "g"}, d.Receipt, proto.Settle{Op: proto.Acknowledge}) {
			t.Errorf("receive by id: %v, count %d, %q", code, d.Count, d.Body)
		}
		p.reply(200)
	}
	r.acknowledged("orders", "g", 2)
}

// What a day of the virtual clock brings happens in its order: delayed messages come when they are visible, though they
// have expired by the end of the day, and a failed delivery is tried again each hour.
func TestClock(t *testing.T) {
	r := newRig(t)
	var mu sync.Mutex
	var got []string
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		body, _ := io.ReadAll(q.Body)
		mu.Lock()
		defer mu.Unlock()
		got = append(got, string(body))
		w.WriteHeader(http.StatusInternalServerError)
	}))
	defer app.Close()
	pushed := func() string {
		mu.Lock()
		defer mu.Unlock()
		out := strings.Join(got, " ")
		got = nil
		return out
	}
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(3600))})
	for _, hours := range []int{3, 1, 2} {
		r.publish("orders", fmt.Sprint(hours), "Vqs-Delay-Seconds", fmt.Sprint(hours*3600), "Vqs-Retention-Seconds", fmt.Sprint(hours*3600+1800))
	}
	r.advanceAndWait(24*time.Hour, time.Minute)
	if got := pushed(); got != "1 2 3" {
		t.Errorf("in a day %q were pushed", got)
	}
	r.publish("orders", "m", "Vqs-Retention-Seconds", "604800")
	r.advanceAndWait(6*time.Hour+time.Minute, time.Minute)
	if got, want := pushed(), strings.TrimSpace(strings.Repeat("m ", 7)); got != want {
		t.Errorf("in six hours %q were pushed, want %q", got, want)
	}
}

// The clock does not stand for ever for a handler that does not answer.
func TestClockGoesOn(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL})
	r.publish("orders", "m")
	first := app.next()
	r.advanceAndWait(61*time.Second, time.Second)
	if p := app.next(); p.id() != first.id() || p.Header.Get("ce-vqsdeliverycount") != "2" {
		t.Errorf("pushed %s, delivery %s", p.id(), p.Header.Get("ce-vqsdeliverycount"))
	}
}
