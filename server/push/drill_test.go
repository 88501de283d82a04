package push

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"math/bits"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// state waits until a subscription's state is as asked for, and returns it.
func (r *rig) state(id string, ok func(*wire.SubscriptionState) bool) wire.SubscriptionState {
	r.t.Helper()
	var last wire.SubscriptionState
	until(r.t, "the state of "+id, func() error {
		s, err := r.Subscription(r.t.Context(), id)
		if err != nil {
			return err
		}
		if s.State == nil {
			return errors.New("there is no state")
		}
		last = *s.State
		if !ok(s.State) {
			return fmt.Errorf("%+v", last)
		}
		return nil
	})
	return last
}

// deadURL is one that refuses connections.
func deadURL(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return "http://" + l.Addr().String()
}

// An endpoint that is down opens the breaker; messages wait, and are pushed once it is up. Others do not notice.
func TestEndpointDown(t *testing.T) {
	r, other := newRig(t), newEndpointServer(t)
	address, err := freeport.Address()
	if err != nil {
		t.Fatal(err)
	}
	s := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: "http://" + address, RetryAfterSeconds: new(int64(1))})
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "other", URL: other.URL})
	const messages = 20
	for i := range messages {
		r.publish("orders", fmt.Sprint(i))
	}
	for range messages {
		p := other.next()
		r.ack(p)
		p.reply(200)
	}
	st := r.state(s.ID, func(s *wire.SubscriptionState) bool { return s.Breaker != "closed" })
	if st.State != "failing" || st.OpenSince == "" || st.NextProbe == "" || !strings.Contains(st.LastError, "refused") {
		t.Errorf("%+v", st)
	}
	app := &testEndpointServer{t: t, requests: make(chan *pushed, messages), closing: make(chan struct{})}
	app.Server = httptest.NewUnstartedServer(app)
	app.Listener.Close()
	if app.Listener, err = net.Listen("tcp", address); err != nil {
		t.Fatal(err)
	}
	app.Start()
	t.Cleanup(app.stop)
	for n := 0; n < messages; {
		select {
		case p := <-app.requests:
			r.ack(p)
			p.reply(200)
			n++
		case <-time.After(patience):
			t.Fatalf("only %d messages arrived after the endpoint came up: %+v", n, r.state(s.ID, func(*wire.SubscriptionState) bool { return true }))
		}
	}
	r.acknowledged("orders", "g", messages)
	r.state(s.ID, func(s *wire.SubscriptionState) bool { return s.Breaker == "closed" && s.State == "active" })
}

// An endpoint that hangs holds its own places and nobody else's; no answer in time is a failed delivery.
func TestEndpointHangs(t *testing.T) {
	r, slow, quick := newRig(t), newEndpointServer(t), newEndpointServer(t)
	begun := time.Now()
	hung := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "slow", URL: slow.URL, RetryAfterSeconds: new(int64(600)), TimeoutSeconds: new(int64(1))})
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "quick", URL: quick.URL})
	const messages = 40
	for i := range messages {
		r.publish("orders", fmt.Sprint(i))
	}
	for range messages {
		p := quick.next()
		r.ack(p)
		p.reply(200)
	}
	r.acknowledged("orders", "quick", messages)
	st := r.state(hung.ID, func(s *wire.SubscriptionState) bool { return s.Breaker != "closed" && s.Inflight == 0 })
	if !strings.Contains(st.LastError, "no response before the timeout") || st.Limit != 1 {
		t.Errorf("%+v", st)
	}
	// Probes and canaries each come after 1, 2, 4… seconds, the first canaries sooner: the time that has passed holds so many.
	n := len(slow.requests)
	took := time.Since(begun)
	if most := startLimit + 2*bits.Len(uint(took/time.Second)) + min(canaryBurst, int(took/canaryPoll)); n > most {
		t.Errorf("%d requests to an endpoint that hangs, want %d at most", n, most)
	}
}

// hangs makes a subscription to several topics and has more of their messages granted than its endpoint, which answers nothing, has places
// for. It returns how many wait.
func (r *rig) hangs(w wire.Subscription, hung *testEndpointServer, topics []string) (waiting int) {
	r.t.Helper()
	r.d.mu.Lock()
	r.d.stuckAfter = time.Hour // no canary, however slow the machine is
	r.d.mu.Unlock()
	for _, topic := range topics {
		if _, err := apply(r.t.Context(), r.node, &proto.TopicSet{Topic: topic, Create: true}); err != nil {
			r.t.Fatal(err)
		}
	}
	r.create(w)
	// Every topic's receive waits already when the messages come.
	until(r.t, "all topics to be waited for", func() error {
		if !r.d.begun(r.t.Context()) {
			return errors.New("some are not")
		}
		return nil
	})
	for _, topic := range topics {
		r.publish(topic, "m")
	}
	for range startLimit {
		hung.next()
	}
	until(r.t, "the others to be leased", func() error {
		if n := r.d.underway.Load(); n != int64(len(topics)) {
			return fmt.Errorf("%d pushes are under way", n)
		}
		return nil
	})
	return len(topics) - startLimit
}

// orders are names of more topics than an endpoint has places at first.
func orders() (topics []string) {
	for i := range startLimit + 4 {
		topics = append(topics, fmt.Sprintf("order-%d", i))
	}
	return topics
}

// What waits for a place at an endpoint that hangs goes to another one as soon as its subscription names that.
func TestEndpointHangsAndIsChanged(t *testing.T) {
	r, hung, quick := newRig(t), newEndpointServer(t), newEndpointServer(t)
	w := wire.Subscription{Topic: "order-*", ConsumerGroup: "g", URL: hung.URL}
	waiting := r.hangs(w, hung, orders())
	w.URL = quick.URL
	r.create(w)
	for range waiting {
		p := quick.next()
		r.ack(p)
		p.reply(200)
	}
	hung.none()
}

// What waits there when its subscription is paused or deleted, or its node stops, is the group's other consumers' at once. It was shown to
// nobody: the only delivery that it has is still theirs.
func TestEndpointHangsAndIsLeft(t *testing.T) {
	for name, leave := range map[string]func(*rig, wire.Subscription) error{
		"paused": func(r *rig, w wire.Subscription) error {
			w.Paused = true
			_, err := r.CreateSubscription(t.Context(), w, false)
			return err
		},
		"deleted": func(r *rig, w wire.Subscription) error {
			return r.DeleteSubscription(t.Context(), SubscriptionID(w.Topic, w.ConsumerGroup, ""))
		},
		"stopped": func(r *rig, _ wire.Subscription) error {
			ctx, enough := context.WithCancel(t.Context())
			drained := make(chan struct{})
			go func() {
				defer close(drained)
				r.d.Drain(ctx)
			}()
			until(r.t, "only what was asked for to be under way", func() error {
				if n := r.d.underway.Load(); n > startLimit {
					return fmt.Errorf("%d pushes are", n)
				}
				return nil
			})
			enough()
			<-drained
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, hung := newRig(t), newEndpointServer(t)
			w := wire.Subscription{Topic: "order-*", ConsumerGroup: "g", URL: hung.URL, LeaseSeconds: new(leaseMax), MaxDeliveries: new(int64(1))}
			waiting := r.hangs(w, hung, orders())
			if err := leave(r, w); err != nil {
				t.Fatal(err)
			}
			taken := 0
			until(t, "what waited to be there for others", func() error {
				for _, topic := range orders() {
					got, err := apply(t.Context(), r.node, &proto.Receive{Topic: topic, Group: "g", Max: 1, Visibility: time.Hour})
					if err != nil {
						return err
					}
					for _, d := range got.Deliveries {
						taken += int(d.Count)
					}
				}
				if taken != waiting {
					return fmt.Errorf("%d of %d are", taken, waiting)
				}
				return nil
			})
			hung.none()
		})
	}
}

// An endpoint that answers slowly, one request while another endpoint gets ten messages, delays that one by nothing: each
// message is there before the next one is published. It is no overload, either.
func TestEndpointSlow(t *testing.T) {
	r, slow, quick := newRig(t), newEndpointServer(t), newEndpointServer(t)
	late := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "slow", URL: slow.URL, LeaseSeconds: new(leaseMax)})
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "quick", URL: quick.URL})
	answer := func() {
		t.Helper()
		p := slow.next()
		r.ack(p)
		p.reply(200)
	}
	const messages = 60
	for i := range messages {
		r.publish("orders", fmt.Sprint(i))
		p := quick.next()
		if string(p.body) != fmt.Sprint(i) {
			t.Errorf("pushed %q after %d was published", p.body, i)
		}
		r.ack(p)
		p.reply(200)
		if i%10 == 9 {
			answer()
		}
	}
	if g := r.group("orders", "slow"); g.Acknowledged != messages/10 || g.Inflight < startLimit {
		t.Errorf("the slow endpoint has done %d messages and has %d under way", g.Acknowledged, g.Inflight)
	}
	for range messages - messages/10 {
		answer()
	}
	r.acknowledged("orders", "slow", messages)
	if st := r.state(late.ID, func(s *wire.SubscriptionState) bool { return s.Inflight == 0 }); st.Breaker != "closed" || st.Failed != 0 || st.Limit < startLimit {
		t.Errorf("%+v", st)
	}
}

// 429 with Retry-After stops pushes for as long, and the message comes again no sooner.
func TestEndpointThrottles(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	s := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1))})
	r.publish("orders", "m")
	begun := time.Now()
	app.next().reply(429, "Retry-After", "2")
	r.settled()
	if st := r.state(s.ID, func(s *wire.SubscriptionState) bool { return s.Requests == 1 }); st.State != "throttled" && time.Since(begun) < 2*time.Second || st.Breaker != "closed" {
		t.Errorf("%+v", st)
	}
	r.publish("orders", "another")
	// By the cluster's clock both are due; the endpoint's word is about its own time.
	r.advance(10 * time.Second)
	for range 2 {
		p := app.next()
		if waited := time.Since(begun); waited < 2*time.Second {
			t.Errorf("pushed %v after a Retry-After of 2 s", waited)
		}
		r.ack(p)
		p.reply(200)
	}
}

// A redirect is not followed, a name that leads to a private address is not dialled, and neither are the cluster's own.
func TestForbiddenTargets(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	r := newRigOf(t, node, nil)
	var reached atomic.Int32
	internal := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { reached.Add(1) }))
	t.Cleanup(internal.Close)
	_, port, _ := net.SplitHostPort(internal.Listener.Addr().String())
	for _, url := range []string{
		"http://app.example.com/x", "https://127.0.0.1:" + port, "https://[::1]:" + port, "https://10.0.0.1/x", "https://169.254.169.254/latest", "https://[fe80::1]/",
		"https://0.0.0.0/", "https://100.64.1.1/", "https://[::ffff:127.0.0.1]/", "https://[64:ff9b::7f00:1]/", "https://[fd00::1]/", "https://224.0.0.1/", "https://8.8.8.8:22/",
		"ftp://example.com/", "https://user:pass@example.com/", "https:///x", "https://example.com/#f", "//example.com", "https://example.com:0/", "https://example.com:99999/", "javascript:alert(1)",
	} {
		if _, err := r.CreateSubscription(t.Context(), wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: url}, false); err == nil {
			t.Errorf("%s was accepted", url)
		}
	}
	// A name is looked at when it is dialled.
	s := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: "https://localhost:" + port})
	r.publish("orders", "m")
	st := r.state(s.ID, func(s *wire.SubscriptionState) bool { return s.Failed > 0 })
	if !strings.Contains(st.LastError, "a loopback address not listed in --push-allow") {
		t.Errorf("%+v", st)
	}
	if reached.Load() != 0 {
		t.Error("a request got through")
	}

	// The node itself is out of bounds even where its network is allowed.
	allowed := newRigOf(t, node, loopback)
	peer := node.Status().Nodes[0].Peer
	if _, err := allowed.CreateSubscription(t.Context(), wire.Subscription{Topic: "own", ConsumerGroup: "g", URL: "http://" + peer}, false); err == nil || !strings.Contains(err.Error(), "a node of this cluster") {
		t.Errorf("a push to the node's own port: %v", err)
	}
}

// A push presents its certificate, and goes only to an endpoint whose own is the right authority's.
func TestClientCertificate(t *testing.T) {
	r := newRig(t)
	ca := testcert.New(t, t.TempDir())
	endpoint, pusher := ca.Issue("endpoint", "127.0.0.1"), ca.Issue("tercet")
	app := &testEndpointServer{t: t, requests: make(chan *pushed, 10), closing: make(chan struct{})}
	app.Server = httptest.NewUnstartedServer(app)
	app.TLS = &tls.Config{Certificates: []tls.Certificate{endpoint.TLS}, ClientCAs: ca.Pool, ClientAuth: tls.RequireAndVerifyClientCert}
	app.Config.ErrorLog = r.d.log.StandardLogger(nil)
	app.StartTLS()
	t.Cleanup(app.stop)
	base := wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1))}

	without := base
	s := r.create(without)
	r.publish("orders", "m")
	if st := r.state(s.ID, func(s *wire.SubscriptionState) bool { return s.Failed > 0 }); !strings.Contains(st.LastError, "certificate") {
		t.Errorf("%+v", st)
	}
	with := base
	with.ClientCertificate, with.ClientKey, with.CACertificate = string(pusher.CertPEM), string(pusher.KeyPEM), string(ca.CertPEM)
	s = r.create(with)
	if s.ClientKey != "" || s.BearerToken != "" {
		t.Error("a secret is shown")
	}
	r.advance(5 * time.Second)
	p := app.next()
	if p.TLS == nil || len(p.TLS.PeerCertificates) == 0 || p.TLS.PeerCertificates[0].Subject.CommonName != "tercet" {
		t.Errorf("presented %+v", p.TLS)
	}
	r.ack(p)
	p.reply(200)
	with.ClientKey = ""
	if _, err := r.CreateSubscription(t.Context(), with, false); err == nil {
		t.Error("a certificate without its key was accepted")
	}
}

// A rotated secret signs beside the old one until the overlap is over.
func TestRotation(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	s := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL})
	verify := func(p *pushed, secrets ...string) {
		t.Helper()
		var keys [][]byte
		for _, text := range secrets {
			key, err := secretKey(text)
			if err != nil {
				t.Fatal(err)
			}
			keys = append(keys, key)
		}
		var at int64
		if _, err := fmt.Sscan(p.Header.Get("webhook-timestamp"), &at); err != nil || time.Since(time.Unix(at, 0)) > time.Hour {
			t.Errorf("timestamp %q: %v", p.Header.Get("webhook-timestamp"), err)
		}
		if got, want := p.Header.Get("webhook-signature"), sign(keys, p.Header.Get("webhook-id"), at, p.body); got != want {
			t.Errorf("signature %q, want %q", got, want)
		}
		r.ack(p)
		p.reply(200)
	}
	r.publish("orders", "one")
	verify(app.next(), s.Secret)
	rotated, err := r.RotateSecret(t.Context(), s.ID, wire.RotateSecret{})
	if err != nil || rotated.Secret == "" || rotated.Secret == s.Secret {
		t.Fatal(rotated, err)
	}
	until(t, "pushes with both secrets", func() error {
		r.publish("orders", "two")
		p := app.next()
		if n := strings.Count(p.Header.Get("webhook-signature"), "v1,"); n != 2 {
			r.ack(p)
			p.reply(200)
			return fmt.Errorf("%d signatures", n)
		}
		verify(p, rotated.Secret, s.Secret)
		return nil
	})
	// Applying the subscription again, without a secret, changes none.
	again := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL})
	if again.Secret != "" || again.Change != "unchanged" {
		t.Errorf("%+v", again)
	}
	last, err := r.RotateSecret(t.Context(), s.ID, wire.RotateSecret{OverlapSeconds: new(int64(0))})
	if err != nil {
		t.Fatal(err)
	}
	// The node that pushes learns of it a moment later.
	until(t, "pushes without the old secrets", func() error {
		r.publish("orders", "three")
		p := app.next()
		if n := strings.Count(p.Header.Get("webhook-signature"), "v1,"); n != 1 {
			r.ack(p)
			p.reply(200)
			return fmt.Errorf("%d signatures", n)
		}
		verify(p, last.Secret)
		return nil
	})
	if _, err := r.RotateSecret(t.Context(), s.ID, wire.RotateSecret{Secret: "whsec_short"}); err == nil {
		t.Error("a short secret was accepted")
	}
	shown, err := r.Subscription(t.Context(), s.ID)
	if err != nil || shown.Secret != "" {
		t.Errorf("a secret is shown: %+v, %v", shown, err)
	}
}

// Another node that leads pushes; the one that led stops, and its requests in progress still count.
func TestLeadershipMoves(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	app := newEndpointServer(t)
	var rigs []*rig
	for _, n := range nodes {
		rigs = append(rigs, newRigOf(t, n, loopback))
	}
	leads := func() (*rig, int) {
		for i, n := range nodes {
			if _, ok := n.Leading(); ok {
				return rigs[i], i
			}
		}
		return nil, -1
	}
	s := rigs[0].create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1))})
	rigs[0].publish("orders", "one")
	before := app.next()
	var first, follower *rig
	until(t, "a new leader", func() error {
		now, at := leads()
		switch {
		case now == nil:
			return errors.New("nobody leads")
		case first == nil:
			first, follower = now, rigs[(at+1)%3]
		case now != first:
			return nil
		}
		return errors.Join(errors.New("the old one leads"), nodes[at].TransferLeadership(t.Context(), nodes[(at+2)%3].Status().ID))
	})
	follower.publish("orders", "two")
	after := app.next()
	if string(after.body) != "two" {
		t.Fatalf("pushed %q again", after.body)
	}
	first.ack(after)
	after.reply(200)
	// The old leader's request fails, and its message is released through the new one.
	before.reply(500)
	first.settled()
	until(t, "the state of the old leader to go", func() error {
		if _, leads := first.node.Leading(); !leads && first.d.State(s.ID, s.Revision) != nil { // it may lead again
			return errors.New("it still pushes")
		}
		return nil
	})
	follower.advance(2 * time.Second)
	again := app.next()
	if string(again.body) != "one" || again.Header.Get("ce-vqsdeliverycount") != "2" {
		t.Errorf("pushed %q, delivery %s", again.body, again.Header.Get("ce-vqsdeliverycount"))
	}
	follower.ack(again)
	again.reply(200)
}

// A node that stops cuts off the requests that take too long, and leaves their messages to the handlers, which still work.
func TestStopLeavesLeases(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1))})
	r.publish("orders", "m")
	p := app.next()
	patienceOver, cancel := context.WithCancel(t.Context())
	cancel()
	r.d.Drain(patienceOver)
	r.ack(p)
}

// An answer that did not come from the handler ends no lease that the handler holds on to: a proxy has given it up, and it
// goes on.
func TestHandlerOutlastsItsRequest(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1))})
	r.create(wire.Subscription{Topic: "routed", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), InlineBytesMax: new(int64(0))})
	r.publish("orders", "m")
	p := app.next()
	if status := r.lease(p, http.MethodPatch, `{"visibilityTimeoutSeconds":300}`); status != 200 {
		t.Fatalf("PATCH: %d", status)
	}
	p.reply(504)
	r.settled()
	r.ack(p)
	r.publish("routed", "m")
	p = app.next()
	d, code := r.receiveID("routed", "g", p.id())
	p.reply(504)
	r.settled()
	if code != errs.OK || !r.d.settle("routed", &target{Group: "g"}, d.Receipt, proto.Settle{Op: proto.Acknowledge}) {
		t.Errorf("the lease that the handler took over is gone, %v", code)
	}
	// Where nobody holds on to it, the message comes again after its time.
	r.publish("orders", "another")
	app.next().reply(504)
	r.settled()
	r.advance(2 * time.Second)
	p = app.next()
	r.ack(p)
	p.reply(200)
}

// A subscription's documents: idempotent, replaced as a whole, listed, paused, deleted; groups stay.
func TestSubscriptions(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	base := wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, Paused: true, Source: "test", MaxDeliveries: new(int64(7)), MaxConcurrency: new(int64(2))}
	s := r.create(base)
	if s.Change != "created" || s.ID != SubscriptionID("orders", "g", "") || s.Secret == "" || *s.RetryAfterSeconds != 60 || *s.TimeoutSeconds != 1800 || *s.LeaseSeconds != 60 {
		t.Errorf("%+v", s)
	}
	if g := r.group("orders", "g"); g.Settings.MaxDeliveries != 7 || g.Settings.MaxConcurrency != 2 {
		t.Errorf("the group's settings are %+v", g.Settings)
	}
	r.publish("orders", "m")
	if st := r.state(s.ID, func(*wire.SubscriptionState) bool { return true }); st.State != "paused" {
		t.Errorf("%+v", st)
	}
	if again := r.create(base); again.Change != "unchanged" || again.Revision != s.Revision {
		t.Errorf("%+v", again)
	}
	base.Paused, base.MaxDeliveries = false, nil
	dry, err := r.CreateSubscription(t.Context(), base, true)
	if err != nil || dry.Change != "changed" || dry.Revision != 0 {
		t.Errorf("%+v, %v", dry, err)
	}
	app.none()
	changed := r.create(base)
	if changed.Change != "changed" || changed.CreatedAt != s.CreatedAt || changed.Secret != "" || changed.MaxDeliveries != nil {
		t.Errorf("%+v", changed)
	}
	if g := r.group("orders", "g"); g.Settings.MaxDeliveries != 0 || g.Settings.MaxConcurrency != 2 {
		t.Errorf("the group's settings are %+v", g.Settings)
	}
	p := app.next()
	r.ack(p)
	p.reply(200)
	all, err := r.Subscriptions(t.Context())
	if err != nil || len(all) != 1 || all[0].ID != s.ID || all[0].State == nil {
		t.Errorf("%+v, %v", all, err)
	}
	if err := r.DeleteSubscription(t.Context(), s.ID); err != nil {
		t.Error(err)
	}
	if err := r.DeleteSubscription(t.Context(), s.ID); err == nil {
		t.Error("deleted twice")
	}
	if _, err := r.Subscription(t.Context(), s.ID); err == nil {
		t.Error("still there")
	}
	until(t, "the feed to end", func() error {
		if r.d.State(s.ID, changed.Revision) != nil {
			return errors.New("still there")
		}
		return nil
	})
	r.publish("orders", "after")
	r.acknowledged("orders", "g", 1)
	app.none()
	for _, bad := range []wire.Subscription{
		{}, {Topic: "a*b", ConsumerGroup: "g", URL: app.URL}, {Topic: "t", ConsumerGroup: "g/h", URL: app.URL}, {Topic: "t", ConsumerGroup: "g", URL: app.URL, Type: "queue/v3"},
		{Topic: "t", ConsumerGroup: "g", URL: app.URL, MaxConcurrency: new(int64(0))}, {Topic: "t", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(0))},
		{Topic: "t", ConsumerGroup: "g", URL: app.URL, LeaseSeconds: new(int64(29))}, {Topic: "t", ConsumerGroup: "g", URL: app.URL, InlineBytesMax: new(int64(1 << 20))},
		{Topic: "t", ConsumerGroup: "g", URL: app.URL, BearerToken: "a\nb"}, {Topic: "t", ConsumerGroup: "g", URL: app.URL, Secret: "guess"},
		{Topic: "t", ConsumerGroup: "g", URL: app.URL, DeploymentID: "a b"}, {Topic: "t", ConsumerGroup: "g", URL: deadURL(t) + "/\x7f"},
	} {
		if _, err := r.CreateSubscription(t.Context(), bad, false); err == nil {
			t.Errorf("%+v was accepted", bad)
		}
	}
}

// hangingUp is a backend whose client goes away with the first command.
type hangingUp struct {
	Backend
	hangUp func()
}

func (h hangingUp) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	defer h.hangUp()
	return h.Backend.Propose(ctx, p)
}

// What a subscription set on its groups goes with it: they are left to the subscriptions that remain, and to what was
// set by hand.
func TestDeletedSettings(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "order-*", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), MaxConcurrency: new(int64(9))})
	own := wire.Subscription{Topic: "order-own", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), MaxDeliveries: new(int64(3)), MaxConcurrency: new(int64(2)), InitialDelaySeconds: new(int64(3600))}
	first := r.create(own)
	if s := r.group("order-own", "g").Settings; s.MaxDeliveries != 3 || s.MaxConcurrency != 2 || s.InitialDelay != time.Hour || s.NotBefore == 0 {
		t.Fatalf("the group's settings are %+v", s)
	}
	if err := r.DeleteSubscription(t.Context(), first.ID); err != nil {
		t.Fatal(err)
	}
	if s := r.group("order-own", "g").Settings; s.MaxDeliveries != 0 || s.MaxConcurrency != 9 || s.InitialDelay != 0 || s.NotBefore != 0 {
		t.Errorf("with the subscription gone the group's settings are %+v", s)
	}
	r.publish("order-own", "m")
	for i := range 5 {
		p := app.next()
		if got := p.Header.Get("ce-vqsdeliverycount"); got != fmt.Sprint(i+1) {
			t.Errorf("delivery count %s, want %d", got, i+1)
		}
		p.reply(500)
		r.settled()
		r.advance(2 * time.Second)
	}
	p := app.next()
	r.ack(p)
	p.reply(200)

	alone := r.create(wire.Subscription{Topic: "alone", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(3)), MaxConcurrency: new(int64(2))})
	// Once it pushes, the subscription has set the group for the last time.
	r.publish("alone", "m")
	p = app.next()
	r.ack(p)
	p.reply(200)
	by := proto.GroupSet{Topic: "alone", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 4}, Only: proto.OnlyMaxDeliveries}
	if _, err := apply(t.Context(), r.node, &by); err != nil {
		t.Fatal(err)
	}
	if err := r.DeleteSubscription(t.Context(), alone.ID); err != nil {
		t.Fatal(err)
	}
	if s := r.group("alone", "g").Settings; s.MaxDeliveries != 4 || s.MaxConcurrency != 0 {
		t.Errorf("with the only subscription gone the group's settings are %+v", s)
	}

	// A client that hangs up in the middle leaves neither a group without the subscription nor its bounds.
	left := wire.Subscription{Topic: "left", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(3))}
	ctx, hangUp := context.WithCancel(t.Context())
	d := &Dispatcher{backend: hangingUp{r.node, hangUp}, cells: singleCell{r.node}, guard: &Guard{Allow: loopback}}
	made, created, _, err := d.Create(ctx, &left, false)
	if err != nil || !created {
		t.Fatalf("created: %t, %v", created, err)
	}
	r.publish("left", "m") // as above
	p = app.next()
	r.ack(p)
	p.reply(200)
	ctx, hangUp = context.WithCancel(t.Context())
	d.backend = hangingUp{r.node, hangUp}
	if err := d.Delete(ctx, made.ID); err != nil {
		t.Fatal(err)
	}
	if s := r.group("left", "g").Settings; s.MaxDeliveries != 0 {
		t.Errorf("with the client gone the group's settings are %+v", s)
	}
}

// losing is a backend that goes away when a document is to be stored, before or after it is.
type losing struct {
	Backend
	stores bool
}

func (l losing) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	if p.Command[0] != byte(proto.CmdDocument) {
		return l.Backend.Propose(ctx, p)
	}
	if l.stores {
		// The leader may take the settings for those of no subscription, and remove them.
		now, err := apply(ctx, l.Backend, &proto.Tick{})
		if err == nil {
			leader := &Dispatcher{backend: l.Backend, cells: singleCell{l.Backend}}
			err = leader.syncOverrides(ctx, &plan{revision: now.Index})
		}
		if err != nil {
			return raft.Reply{}, err
		}
		if r, err := l.Backend.Propose(ctx, p); err != nil || r.Code != errs.OK {
			return r, err
		}
	}
	return raft.Reply{}, errs.Of(errs.OutcomeUnknown)
}

// A subscription that could not be stored leaves its group as it was: without its bounds, and with those of the one it was to replace. One
// that was stored all the same is told as that.
func TestNotStored(t *testing.T) {
	r := newRig(t)
	w := wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: deadURL(t), Paused: true, MaxDeliveries: new(int64(3)), MaxConcurrency: new(int64(2)), InitialDelaySeconds: new(int64(60))}
	check := func(stores bool, want proto.GroupSettings) wire.Subscription {
		t.Helper()
		d := &Dispatcher{backend: losing{r.node, stores}, cells: singleCell{r.node}, guard: &Guard{Allow: loopback}}
		out, _, _, err := d.Create(t.Context(), &w, false)
		if (err == nil) != stores {
			t.Errorf("created: %v", err)
		}
		s := r.group("orders", "g").Settings
		if s.MaxDeliveries != want.MaxDeliveries || s.MaxConcurrency != want.MaxConcurrency || s.InitialDelay != want.InitialDelay {
			t.Errorf("the group's settings are %+v", s)
		}
		return out
	}
	check(false, proto.GroupSettings{})
	old := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: w.URL, Paused: true, MaxDeliveries: new(int64(5)), InitialDelaySeconds: new(int64(90))})
	check(false, proto.GroupSettings{MaxDeliveries: 5, InitialDelay: 90 * time.Second})
	if err := r.DeleteSubscription(t.Context(), old.ID); err != nil {
		t.Fatal(err)
	}
	if made := check(true, proto.GroupSettings{MaxDeliveries: 3, MaxConcurrency: 2, InitialDelay: time.Minute}); made.Secret == "" || made.Revision == 0 {
		t.Errorf("%+v", made)
	}
}

// A topic or group that is deleted and made anew has what its subscription asks for again.
func TestMadeAnew(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), MaxDeliveries: new(int64(1)), Park: settings.On})
	parks := func(when string) {
		t.Helper()
		app.next().reply(500)
		r.settled()
		if g := r.group("orders", "g"); g.Parked != 1 {
			t.Fatalf("%s %+v", when, g)
		}
	}
	r.publish("orders", "m")
	parks("at first")
	if _, err := apply(t.Context(), r.node, &proto.TopicDelete{Topic: "orders"}); err != nil {
		t.Fatal(err)
	}
	r.publish("orders", "m")
	parks("with a new topic")
	if _, err := apply(t.Context(), r.node, &proto.GroupDelete{Topic: "orders", Group: "g"}); err != nil {
		t.Fatal(err)
	}
	parks("with a new group")
}

// What a group holds back is not pushed when its topic was deleted and made anew, and a worker that asks for more of a topic that is deleted
// does not bring it back.
func TestDeleted(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, InitialDelaySeconds: new(int64(3600))})
	r.publish("orders", "m")
	r.advance(2 * time.Hour)
	app.next().reply(200)
	if _, err := apply(t.Context(), r.node, &proto.TopicDelete{Topic: "orders"}); err != nil {
		t.Fatal(err)
	}
	r.publish("orders", "m")
	until(t, "the new group", func() error {
		a, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryGroup, Topic: "orders", Group: "g", Max: 1})
		if err == nil && (len(a.Groups) == 0 || a.Groups[0].Settings.InitialDelay == 0) {
			err = errors.New("it is not set")
		}
		return err
	})
	if g := r.group("orders", "g"); g.Delivered != 0 {
		t.Errorf("given at once: %+v", g)
	}

	f := r.d.newRunner(&Subscription{ID: "s", Topic: "order-*", Group: "g", URL: app.URL, Lease: 60})
	defer f.stop()
	l := &topicWorker{d: r.d, runner: f, topic: "order-1", ctx: f.ctx, ensured: new(groupSettings)}
	l.settings.Store(l.ensured)
	if _, err := l.receive(permit{probe: true}, 1); errs.CodeOf(err) != errs.TopicNotFound || l.ensured != nil {
		t.Errorf("a receive from a topic that was deleted: %v", err)
	}
	if names, err := topics(t.Context(), r.node, "order-"); err != nil || len(names) > 0 {
		t.Errorf("there are %q, %v", names, err)
	}
}

// Having messages sent somewhere is reading them: it takes the scope receive beside admin, for all topics of the pattern.
func TestScopes(t *testing.T) {
	r := newRig(t)
	cases := []struct {
		scopes string
		want   int
	}{{"admin:order-*", 403}, {"receive:order-*", 403}, {"admin receive:order-1", 403}, {"admin:order-* receive", 200}, {"admin,receive:order*", 200}, {"admin,receive", 200}}
	var tokens []auth.Token
	for i, c := range cases {
		name := fmt.Sprint("token-", i)
		tokens = append(tokens, auth.Token{Name: name, SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(name))), Scopes: strings.Fields(c.scopes)})
	}
	a, err := auth.New(auth.Options{Tokens: tokens})
	if err != nil {
		t.Fatal(err)
	}
	s, err := server.New(server.Options{Backend: r.node, Authorizer: a, Extensions: []server.Extension{r.d.Extension()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	for i, c := range cases {
		q := httptest.NewRequest(http.MethodPost, "http://127.0.0.1/v1/subscriptions?dryRun=true", strings.NewReader(`{"topic":"order-*","consumerGroup":"g","url":"http://127.0.0.1:3000"}`))
		q.Header.Set("Authorization", "Bearer "+tokens[i].Name)
		q.Header.Set("Content-Type", "application/json")
		w := httptest.NewRecorder()
		s.ServeHTTP(w, q)
		if w.Code != c.want {
			t.Errorf("with the scopes %s: %d %s, want %d", c.scopes, w.Code, w.Body, c.want)
		}
	}
	// Who may not know the topics of a deployment is not told their names.
	r.create(wire.Subscription{Topic: "payments", ConsumerGroup: "g", URL: "http://127.0.0.1:3000", DeploymentID: "blue", Paused: true})
	r.publish("payments", "m", "Vqs-Deployment-Id", "blue")
	q := httptest.NewRequest(http.MethodGet, "http://127.0.0.1/v1/deployments/blue/drain", nil)
	q.Header.Set("Authorization", "Bearer token-3")
	w := httptest.NewRecorder()
	s.ServeHTTP(w, q)
	if w.Code != http.StatusForbidden || strings.Contains(w.Body.String(), "payments") {
		t.Errorf("draining: %d %s", w.Code, w.Body)
	}
}

// A monitor token sees how a subscription is doing, but neither the secret part of its URL nor what the endpoint responded.
func TestMonitorScope(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	a, err := auth.New(auth.Options{Tokens: []auth.Token{{Name: "m", SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte("m"))), Scopes: []string{"monitor"}}}})
	if err != nil {
		t.Fatal(err)
	}
	s, err := server.New(server.Options{Backend: r.node, Authorizer: a, Extensions: []server.Extension{r.d.Extension()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	sub := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL + "/hook/private?key=private"})
	r.publish("orders", "private")
	app.next().reply(500, "", "cannot handle private")
	r.state(sub.ID, func(s *wire.SubscriptionState) bool { return strings.Contains(s.LastError, "private") })
	for request, want := range map[string]int{
		"GET ": 200, "GET /" + sub.ID: 200, "POST ": 403, "DELETE /" + sub.ID: 403, "POST /" + sub.ID + "/secret": 403,
	} {
		method, path, _ := strings.Cut(request, " ")
		q := httptest.NewRequest(method, "http://127.0.0.1/v1/subscriptions"+path, nil)
		q.Header.Set("Authorization", "Bearer m")
		w := httptest.NewRecorder()
		s.ServeHTTP(w, q)
		if body := w.Body.String(); w.Code != want || strings.Contains(body, "private") || want == 200 && !strings.Contains(body, `"lastError":"HTTP 500"`) {
			t.Errorf("%s: %d %s", request, w.Code, body)
		}
	}
}

// Dead letters are a subscription's affair: with a pattern, each topic that appears has a group that parks.
func TestPark(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	w := wire.Subscription{Topic: "order-*", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1)), MaxDeliveries: new(int64(2)), Park: settings.On, ParkedRetentionSeconds: new(int64(86400))}
	s := r.create(w)
	if s.Park != settings.On || s.ParkedRetentionSeconds == nil || *s.ParkedRetentionSeconds != 86400 {
		t.Errorf("%+v", s)
	}
	r.publish("order-new", "poison")
	for range 2 {
		app.next().reply(500)
		r.settled()
		r.advance(2 * time.Second)
	}
	if g := r.group("order-new", "g"); g.Parked != 1 || g.Settings.ParkedRetention != 24*time.Hour {
		t.Errorf("%+v", g)
	}
	w.Park, w.ParkedRetentionSeconds = settings.Unset, nil
	r.create(w)
	if g := r.group("order-new", "g"); g.Settings.Park != settings.Unset || g.Settings.ParkedRetention != 0 || g.Settings.MaxDeliveries != 2 {
		t.Errorf("the group's settings are %+v", g.Settings)
	}
	w.ParkedRetentionSeconds = new(int64(0))
	if _, err := r.CreateSubscription(t.Context(), w, false); err == nil {
		t.Errorf("%+v was accepted", w)
	}
}
