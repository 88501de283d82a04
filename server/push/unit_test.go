package push

import (
	"context"
	"encoding/pem"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// The example of the Standard Webhooks libraries.
func TestSignature(t *testing.T) {
	key, err := secretKey("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
	if err != nil {
		t.Fatal(err)
	}
	const want = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
	if got := sign([][]byte{key}, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, []byte(`{"test": 2432232314}`)); got != want {
		t.Errorf("%s, want %s", got, want)
	}
	if _, err := secretKey(newSecret()); err != nil {
		t.Error(err)
	}
}

func TestGuard(t *testing.T) {
	allow, err := ParseAllow([]string{"10.1.0.0/16", "fd00:1::/32", "127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}
	own := ownAddresses{
		nodes: func() []raft.NodeStatus {
			return []raft.NodeStatus{{HTTP: "127.0.0.1:7301", Peer: "10.1.0.9:7400"}, {HTTP: "127.0.0.1:7301", Peer: "node-2.internal:7400", Valkey: "0.0.0.0:6379"}, {}}
		},
		lookup: func(_ context.Context, _, host string) ([]netip.Addr, error) {
			if host == "node-2.internal" {
				return []netip.Addr{netip.MustParseAddr("::ffff:10.1.0.10"), netip.MustParseAddr("fd00:1::10")}, nil
			}
			a, err := netip.ParseAddr(host)
			return []netip.Addr{a}, err
		},
	}
	g := &Guard{Allow: allow, Own: own.has}
	for _, c := range []struct {
		addr  string
		plain bool // allowed without TLS
		tls   bool
	}{
		{"93.184.216.34:443", false, true}, {"93.184.216.34:80", false, true}, {"93.184.216.34:8443", false, true}, {"93.184.216.34:25", false, false},
		{"[2606:2800:220:1::1]:443", false, true}, {"10.1.2.3:3000", true, true}, {"10.1.2.3:22", false, false}, {"10.2.0.1:443", false, false},
		{"127.0.0.1:3000", true, true}, {"127.0.0.2:3000", false, false}, {"127.0.0.1:7301", false, false}, {"[::1]:7301", false, false}, {"10.1.0.9:7400", false, false},
		// A node is known by each of its ports on each of its addresses, also where it names only some, or a host.
		{"10.1.0.9:7301", false, false}, {"10.1.0.9:6379", false, false}, {"10.1.0.10:7400", false, false}, {"10.1.0.10:7301", false, false}, {"[fd00:1::10]:7301", false, false},
		{"10.1.0.10:3000", true, true}, {"10.1.0.11:7301", true, true},
		{"192.168.1.1:443", false, false}, {"172.16.0.1:443", false, false}, {"169.254.169.254:80", false, false}, {"100.64.0.1:443", false, false},
		{"0.0.0.0:443", false, false}, {"0.1.2.3:443", false, false}, {"224.0.0.1:443", false, false}, {"255.255.255.255:443", false, false}, {"240.0.0.1:443", false, false},
		{"198.18.0.1:443", false, false}, {"192.0.2.1:443", false, false}, {"[::]:443", false, false}, {"[::1]:443", false, false}, {"[fe80::1]:443", false, false},
		{"[fe80::1%eth0]:443", false, false}, {"[fd00::1]:443", false, false}, {"[fd00:1::1]:443", true, true}, {"[fc00::1]:443", false, false}, {"[ff02::1]:443", false, false},
		{"[::ffff:10.0.0.1]:443", false, false}, {"[::ffff:10.1.0.1]:443", true, true}, {"[::10.0.0.1]:443", false, false}, {"[64:ff9b::a00:1]:443", false, false},
		{"[2002:a00:1::1]:443", false, false}, {"[2001:0:1::1]:443", false, false}, {"[2001:db8::1]:443", false, false}, {"[fec0::1]:443", false, false},
	} {
		addr := netip.MustParseAddrPort(c.addr)
		if err := g.Check(addr, true); (err == nil) != c.tls {
			t.Errorf("%s with TLS: %v", c.addr, err)
		}
		if err := g.Check(addr, false); (err == nil) != c.plain {
			t.Errorf("%s without TLS: %v", c.addr, err)
		}
	}
	if _, err := ParseAllow([]string{"10.0.0.0/40"}); err == nil {
		t.Error("10.0.0.0/40 is a network")
	}
}

// A name that cannot be looked up for a while is still one of a node, and a machine's own addresses are known by themselves.
func TestOwnAddresses(t *testing.T) {
	var failure error
	own := ownAddresses{
		nodes: func() []raft.NodeStatus { return []raft.NodeStatus{{HTTP: ":7301", Peer: "node.internal:7400"}} },
		lookup: func(context.Context, string, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("192.0.2.7")}, failure
		},
	}
	at := netip.MustParseAddrPort("192.0.2.7:7301")
	if !own.has(at) {
		t.Errorf("%s is none of the node's", at)
	}
	failure = errors.New("no such host")
	own.until = time.Time{}
	if !own.has(at) {
		t.Errorf("%s is none of the node's any more", at)
	}
	local, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range local {
		a := netip.MustParsePrefix(l.String()).Addr().Unmap()
		if !own.has(netip.AddrPortFrom(a, 7301)) || own.has(netip.AddrPortFrom(a, 7302)) {
			t.Errorf("%s is not the node's with the port of the node alone", a)
		}
	}
}

func FuzzCheckURL(f *testing.F) {
	for _, s := range []string{"https://example.com/a?b=c", "http://[::1%25eth0]:80/", "https://0x7f.1/", "https://2130706433/", "https://127.1/", "https://①②⑦.0.0.1/"} {
		f.Add(s)
	}
	g := &Guard{}
	f.Fuzz(func(t *testing.T, s string) {
		u, err := g.CheckURL(s)
		if err != nil {
			return
		}
		if u.Scheme != "https" || u.Hostname() == "" || u.User != nil {
			t.Errorf("%q was accepted as %v", s, u)
		}
		if a, err := netip.ParseAddr(u.Hostname()); err == nil && private(a.WithZone("").Unmap()) != "" {
			t.Errorf("%q was accepted", s)
		}
	})
}

func TestRetryAfterHeader(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for value, want := range map[string]time.Duration{
		"": 0, "7": 7 * time.Second, "0": 0, "-1": 0, "1.5": 0, "Fri, 02 Jan 2026 03:05:05 GMT": time.Minute, "Fri, 02 Jan 2026 03:00:00 GMT": 0, "soon": 0,
		// An hour at most: a message that is put off for longer may expire meanwhile.
		"86400": time.Hour, "Sat, 03 Jan 2026 03:04:05 GMT": time.Hour,
	} {
		if got := retryAfter(value, now); got != want {
			t.Errorf("%q: %v, want %v", value, got, want)
		}
	}
}

// TestJudge: 429 and 502 to 504 say that the endpoint has too much, and so does no answer. Every other answer, 500 above
// all, is a word on the message and no reason to stop pushing.
func TestJudge(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for status := 200; status < 600; status++ {
		a := classify(&http.Response{StatusCode: status, Header: http.Header{"Retry-After": {"7"}}, Body: io.NopCloser(strings.NewReader("text"))}, nil, now)
		want, pause := served, time.Duration(0)
		switch status {
		case 429, 503:
			want, pause = overloaded, 7*time.Second
		case 502, 504: // the header is a proxy's
			want = overloaded
		}
		if a.verdict != want || a.pause != pause || (a.reason == "") != (status < 300) {
			t.Errorf("%d is judged %+v", status, a)
		}
	}
	for kind, err := range map[string]error{
		"timeout":    &url.Error{Op: "Post", URL: "http://x", Err: context.DeadlineExceeded},
		"connection": &url.Error{Op: "Post", URL: "http://x", Err: &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}},
	} {
		if a := classify(nil, err, now); a.verdict != overloaded || a.kind != kind || a.reason == "" {
			t.Errorf("%v is judged %+v", err, a)
		}
	}
	if a := classify(nil, os.ErrDeadlineExceeded, now); a.verdict != overloaded || a.kind != "timeout" {
		t.Errorf("a deadline of the connection is judged %+v", a)
	}
}

func TestReasonIsOneCleanLine(t *testing.T) {
	for in, want := range map[string]string{
		" a\r\nb\tc\x00\x1b[31m ": "a  b c[31m", strings.Repeat("é", 200): strings.Repeat("é", 100) + "…", "\xff\xfe": "",
	} {
		if got := clean([]byte(in)); got != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
	if a := classifyError(&BlockedError{Reason: "x"}); a.kind != "blocked" || a.verdict != overloaded {
		t.Errorf("%+v", a)
	}
	if a := classifyError(errors.New("connection reset")); a.kind != "connection" || a.reason != "connection reset" {
		t.Errorf("%+v", a)
	}
}

// Names come before prefixes, longer prefixes before shorter; several deployments share a group's bounds.
func TestPlan(t *testing.T) {
	sub := func(topic, group, deployment string, deliveries, concurrency int64) *Subscription {
		return &Subscription{ID: SubscriptionID(topic, group, deployment), Topic: topic, Group: group, Deployment: deployment, MaxDeliveries: deliveries, MaxConcurrency: concurrency}
	}
	all, orders, own := sub("*", "g", "", 0, 0), sub("order-*", "g", "", 3, 5), sub("order-1", "g", "", 2, 1)
	blue, other := sub("order-1", "g", "blue", 9, 4), sub("order-1", "h", "", 0, 0)
	p := makePlan([]*Subscription{all, orders, own, blue, other}, map[string][]string{"": {"order-1", "order-2", "x"}, "order-": {"order-1", "order-2"}})
	for s, want := range map[*Subscription][]string{all: {"x"}, orders: {"order-2"}, own: {"order-1"}, blue: {"order-1"}, other: {"order-1"}} {
		if got := p.topics[s.ID]; !reflect.DeepEqual(got, want) {
			t.Errorf("%s of %q has %v, want %v", s.Topic, s.Deployment, got, want)
		}
	}
	if g := p.settings[groupKey{"order-1", "g"}]; g.asked.MaxDeliveries != 9 || g.asked.MaxConcurrency != 5 {
		t.Errorf("%+v", g)
	}
	if g := p.settings[groupKey{"x", "g"}]; g.asked.MaxDeliveries != 0 || g.asked.MaxConcurrency != 0 {
		t.Errorf("%+v", g)
	}
}

// The OpenAPI document has the members of the documents, and no others.
func TestOpenAPI(t *testing.T) {
	var doc struct {
		Components struct {
			Schemas map[string]struct{ Properties map[string]any }
		}
	}
	if err := yaml.Unmarshal(openAPI, &doc); err != nil {
		t.Fatal(err)
	}
	for name, v := range map[string]any{
		"Subscription": wire.Subscription{}, "SubscriptionState": wire.SubscriptionState{}, "Subscriptions": wire.Subscriptions{},
		"RotateSecret": wire.RotateSecret{}, "DeploymentDrain": wire.DeploymentDrain{}, "DrainGroup": wire.DrainGroup{},
		"PlanRequest": wire.PlanRequest{}, "PlanSubscription": wire.PlanSubscription{}, "PlanSchedule": wire.PlanSchedule{},
		"Plan": wire.Plan{}, "Finding": wire.Finding{}, "HandOverResult": wire.HandOverResult{}, "Deployments": wire.Deployments{},
	} {
		have := doc.Components.Schemas[name].Properties
		typ := reflect.TypeOf(v)
		for field := range typ.Fields() {
			member, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if _, ok := have[member]; !ok && (name != "Subscription" || member != "-" && settings.Subscriptions().Find(member) == nil) {
				t.Errorf("%s lacks %s", name, member)
			}
			delete(have, member)
		}
		for member := range have {
			t.Errorf("%s has %s, which the program has not", name, member)
		}
	}
}

// Over HTTP/2 all pushes share a connection: one that has gone silent is given up, and the next push takes another.
func TestSilentConnection(t *testing.T) {
	app := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	app.EnableHTTP2 = true
	app.StartTLS()
	defer app.Close()
	// A way to the endpoint on which, from some moment on, nothing arrives any more.
	var silent atomic.Bool
	way := faultproxy.Start(t, faultproxy.Options{Target: app.Listener.Addr().String(), Serve: func(l *faultproxy.Link) {
		if !silent.Load() {
			l.Forward(nil, nil)
		}
	}})
	defer way.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: app.Certificate().Raw})
	c, u, err := (&Subscription{URL: "https://" + way.Addr(), CACertificate: string(ca)}).client(&Guard{Allow: loopback}, 1)
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseIdleConnections()
	pings := c.Transport.(*http.Transport).HTTP2
	pings.SendPingTimeout, pings.PingTimeout = pings.SendPingTimeout/1000, pings.PingTimeout/1000
	push := func() error {
		res, err := c.Post(u.String(), "", nil)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.ProtoMajor != 2 {
			t.Errorf("the endpoint speaks %s", res.Proto)
		}
		return nil
	}
	until(t, "a push", push) // a busy machine may be late with its pongs
	silent.Store(true)
	way.Lose()
	if err := push(); err == nil {
		t.Error("an answer came out of the silence")
	}
	silent.Store(false)
	until(t, "a push after the silence", push)
}

// What an endpoint answers without end is read up to a bound, and cut off; and the way to it leads through no proxy.
func TestEndlessAnswer(t *testing.T) {
	const enough = 64 << 20 // more than any buffer on the way holds
	cut := make(chan error, 1)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		var err error
		for n := 0; n < enough && err == nil; n += responseBytesMax {
			_, err = w.Write(make([]byte, responseBytesMax))
		}
		cut <- err
	}))
	defer app.Close()
	c, u, err := (&Subscription{URL: app.URL}).client(&Guard{Allow: loopback}, 1)
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseIdleConnections()
	if c.Transport.(*http.Transport).Proxy != nil {
		t.Error("pushes may go through a proxy, which the guard knows nothing of")
	}
	res, err := c.Post(u.String(), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	body := &counted{ReadCloser: res.Body}
	res.Body = body
	if a := classify(res, nil, time.Now()); a.verdict != served || a.reason != "" {
		t.Errorf("judged %+v", a)
	}
	if body.n != responseBytesMax {
		t.Errorf("%d bytes were read, want %d", body.n, responseBytesMax)
	}
	if <-cut == nil {
		t.Error("the endpoint could send all it had")
	}
}

// An answer that changes the protocol is not read: its connection does not end with the request, and whoever waits for more would wait for
// ever.
func TestSwitchedProtocol(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		c, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: other\r\n\r\n")
		_, _ = io.Copy(io.Discard, c)
	}))
	defer app.Close()
	ctx, cancel := context.WithCancel(t.Context())
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, app.URL, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	if a := classify(res, nil, time.Now()); a.kind != "1xx" || a.reason == "" {
		t.Errorf("judged %+v", a)
	}
}

// counted counts what is read of a body.
type counted struct {
	io.ReadCloser
	n int
}

// Read implements io.Reader.
func (c *counted) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	c.n += n
	return n, err
}

// answering is a node with one answer to everything.
type answering struct {
	Backend
	reply  raft.Reply
	answer proto.Answer
	err    error
}

func (a answering) Propose(context.Context, raft.Proposal) (raft.Reply, error) { return a.reply, a.err }

func (answering) Leading() (term uint64, ok bool) { return 0, false }

func (a answering) StaleQuery(proto.Query) (proto.Answer, error) { return a.answer, a.err }

func (a answering) Query(context.Context, proto.Query) (proto.Answer, error) {
	return a.answer, a.err
}

// Handlers that are at work for longer than a worker waits are no error: the worker asks again at once, so that the next message does not
// wait for it.
func TestBoundIsNoError(t *testing.T) {
	for code, failed := range map[errs.Code]bool{errs.ConcurrencyLimit: false, errs.UnsettledLimit: false, errs.TooManyGroups: true} {
		d := &Dispatcher{backend: answering{reply: raft.Reply{Result: proto.Result{Code: code}}}, life: t.Context()}
		l := &topicWorker{d: d, runner: &runner{sub: &target{Topic: "orders"}}, ctx: t.Context()}
		l.settings.Store(new(groupSettings))
		if _, err := l.receive(permit{interrupted: t.Context()}, 1); (err != nil) != failed {
			t.Errorf("%v: %v", code, err)
		}
	}
}

// What waited for its place while the node could not hold on to the lease is another node's to push.
func TestNothingIsPushedBeyondItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sub := &Subscription{Topic: "orders", Type: wire.PushV2Beta, InlineMax: 10, Lease: 30, MaxConcurrency: 1}
		d := &Dispatcher{backend: answering{err: errs.Of(errs.OutcomeUnknown)}, log: hclog.NewNullLogger(), life: t.Context()}
		f := &runner{sub: sub.target(), ep: newEndpoint(sub.target(), &d.pool), ctx: t.Context()}
		for _, wait := range []time.Duration{25 * time.Second, 35 * time.Second} {
			f.ep.enter(false)
			p := &push{d: d, runner: f, worker: &topicWorker{ctx: t.Context()}, ticket: f.ep.enter(false), until: time.Now().Add(30 * time.Second), delivery: proto.Delivery{Body: []byte("m")}}
			time.AfterFunc(wait, func() { f.ep.release(served, "", 0) })
			if got := p.waitForSlot() && p.load(); got != (wait < 30*time.Second) {
				t.Errorf("pushed after %v: %t", wait, got)
			}
			f.ep.release(served, "", 0)
		}
	})
}

// granted answers for a cluster in which a handler does with its lease what the test says.
type granted struct {
	answering
	left func() time.Duration
}

func (g granted) Query(context.Context, proto.Query) (a proto.Answer, err error) {
	left := g.left()
	if left == unreachable {
		return a, errs.Of(errs.NoLeader)
	}
	if left != 0 {
		a.Timeline = &proto.Timeline{Groups: []proto.GroupTimeline{{LeasedUntil: left.Milliseconds()}}}
	}
	if left > 0 {
		a.Next = 1
	}
	return a, nil
}

// unreachable is what is left of a lease while the cluster does not answer.
const unreachable = time.Duration(math.MinInt64)

// silence is an endpoint that accepts requests and never answers.
type silence struct{}

func (silence) RoundTrip(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// A request without an answer holds the place of others only as long as a handler may have its message in hand, and shows.
func TestStalledRequest(t *testing.T) {
	const lease, timeout = time.Minute, 30 * time.Minute
	for name, test := range map[string]struct {
		left  func(since time.Duration) time.Duration
		holds time.Duration
		kind  string
	}{
		"left":         {func(since time.Duration) time.Duration { return lease - since }, lease - stallCheckLead, wire.PushV2Beta},
		"extended":     {func(time.Duration) time.Duration { return lease }, timeout, wire.PushV2Beta},
		"then left":    {func(since time.Duration) time.Duration { return 5*time.Minute - since }, 5*time.Minute - stallCheckLead, wire.PushV2Beta},
		"acknowledged": {func(time.Duration) time.Duration { return 0 }, timeout, wire.PushV2Beta},
		"expired":      {func(time.Duration) time.Duration { return 0 }, lease - stallCheckLead, wire.PushV2Beta},
		"left while nobody answered": {func(since time.Duration) time.Duration {
			if since < lease {
				return unreachable
			}
			return lease - since
		}, lease - stallCheckLead + lease/3, wire.PushV2Beta},
		"not asked for": {func(time.Duration) time.Duration { return lease }, lease - stallCheckLead, wire.PushV1Beta}, // the lease is the push's own
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun := time.Now()
				sub := &Subscription{ID: "s", Topic: "orders", Type: test.kind, InlineMax: 10, Lease: int64(lease / time.Second), Timeout: int64(timeout / time.Second), MaxConcurrency: 1}
				left := func() time.Duration { return test.left(time.Since(begun)) }
				d := &Dispatcher{backend: granted{left: left}, log: hclog.NewNullLogger(), life: t.Context(), runners: make(map[string]*runner)}
				d.sealer.Store(proto.NewSealer(make([]byte, 32)))
				registry := prometheus.NewRegistry()
				var err error
				if d.metrics, err = newMetrics(registry, d); err != nil {
					t.Fatal(err)
				}
				f := &runner{sub: sub.target(), ep: newEndpoint(sub.target(), &d.pool), http: &requester{client: &http.Client{Transport: silence{}}, url: new(url.URL)}}
				d.runners[sub.ID] = f
				p := &push{d: d, runner: f, topic: "orders", worker: &topicWorker{ctx: t.Context()}, ticket: f.ep.enter(false), begun: begun, until: begun.Add(lease),
					delivery: proto.Delivery{Body: []byte("m"), Receipt: proto.Receipt{Epoch: 1}}}
				if name == "expired" {
					p.delivery.ExpiresAt = begun.Add(lease - 2*stallCheckLead).UnixMilli()
				}
				ended := make(chan struct{})
				go func() {
					defer close(ended)
					p.run()
				}()
				next := f.ep.enter(false)
				if err := next.wait(t.Context()); err != nil || time.Since(begun) != test.holds {
					t.Errorf("the next request had its place after %v, want %v; %v", time.Since(begun), test.holds, err)
				}
				stalled := 0
				if test.holds < timeout {
					stalled = 1
				}
				synctest.Wait()
				st := d.State(sub.ID, 0)
				if st.Stalled != stalled || st.Inflight != 1 || !strings.HasPrefix(st.LastError, "no response") || (st.OldestPushAt != "") != (stalled > 0) {
					t.Errorf("%+v", st)
				}
				if n := gauge(t, registry, "tercet_push_requests_stalled"); n != float64(stalled) {
					t.Errorf("the metrics show %v stalled requests", n)
				}
				if s := gauge(t, registry, "tercet_push_request_oldest_seconds"); s != float64(stalled)*test.holds.Seconds() {
					t.Errorf("the metrics show an oldest request of %v s", s)
				}
				f.ep.release(served, "", 0)
				<-ended
				if s := f.ep.snapshot(); s.inflight != 0 || s.stalled != 0 || s.failed != 1 || f.ep.failures != 0 {
					t.Errorf("in the end: %s, %d stalled, %d failed, %d of them in a row", s, s.stalled, s.failed, f.ep.failures)
				}
			})
		})
	}
}

// gauge reads a series without labels.
func gauge(t *testing.T, from prometheus.Gatherer, name string) float64 {
	t.Helper()
	families, err := from.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("there is no %s", name)
	return 0
}

// What was not sent yet when its subscription changed goes to the endpoint of now, though there was a place at the other one.
func TestChangedBeforeItWasSent(t *testing.T) {
	d := &Dispatcher{backend: answering{}, life: t.Context(), pool: pool{free: poolMax}}
	gone, leave := context.WithCancel(t.Context())
	leave()
	newFeed := func() *runner {
		sub := &Subscription{ID: "s", Topic: "orders", Lease: 30}
		return &runner{sub: sub.target(), ep: newEndpoint(sub.target(), &d.pool)}
	}
	old, now := newFeed(), newFeed()
	now.workers = map[string]*topicWorker{"orders": {runner: now, ctx: t.Context()}}
	d.runners = map[string]*runner{"s": now}
	p := &push{d: d, runner: old, topic: "orders", worker: &topicWorker{ctx: gone}, ticket: old.ep.enter(false)}
	if !p.waitForSlot() || p.runner != now || old.ep.inflight != 0 || now.ep.inflight != 1 {
		t.Errorf("it is at the endpoint of now: %t; %d there and %d at the other one", p.runner == now, now.ep.inflight, old.ep.inflight)
	}
}

// A connection that the endpoint has closed while it was idle is no failure. A message that kills whoever handles it reaches two
// processes at most, and not those behind all idle connections.
func TestDeadConnections(t *testing.T) {
	const idle = 8
	var together sync.WaitGroup
	var dying, deaths atomic.Int32
	app := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		switch {
		case q.URL.Path == "/together":
			together.Done()
			together.Wait()
		case dying.Add(-1) >= 0:
			deaths.Add(1)
			panic(http.ErrAbortHandler)
		}
	}))
	defer app.Close()
	r := newRequester(&Subscription{URL: app.URL}, &Guard{Allow: loopback}, idle)
	defer r.retire()
	send := func(path string) error {
		e := event{sub: &target{}, url: &url.URL{Scheme: "http", Host: app.Listener.Addr().String(), Path: path}, delivery: &proto.Delivery{Body: []byte("m")}, receipt: "r"}
		req, err := e.request(t.Context())
		if err != nil {
			return err
		}
		res, err := r.do(req, func() bool { return false })
		if err == nil {
			res.Body.Close()
		}
		return err
	}
	warm := func() {
		together.Add(idle)
		var answers sync.WaitGroup
		for range idle {
			answers.Go(func() {
				if err := send("/together"); err != nil {
					t.Error(err)
				}
			})
		}
		answers.Wait()
	}
	var err error
	for range 5 { // a machine that is busy for longer than idleRace makes an attempt fail
		warm()
		dying.Store(1) // what a push meets whose connection is being closed
		if err = send("/"); err == nil {
			break
		}
	}
	if err != nil {
		t.Error(err)
	}
	warm()
	dying.Store(100)
	deaths.Store(0)
	if err := send("/"); err == nil || deaths.Load() > 2 {
		t.Errorf("%d died, %v", deaths.Load(), err)
	}
}

// backlog has as many messages as are asked for; during is called while the first ones are.
type backlog struct {
	granted
	during *sync.Once
	do     func()
}

func (b backlog) Propose(_ context.Context, p raft.Proposal) (r raft.Reply, err error) {
	if c, _ := proto.DecodeCommand(p.Command); c != nil {
		if c, ok := c.(*proto.Receive); ok {
			b.during.Do(b.do)
			r.Deliveries = slices.Repeat([]proto.Delivery{{Receipt: proto.Receipt{Epoch: 1}}}, c.Max) // the lease that Query reports
		}
	}
	return r, nil
}

// A subscription with a bound has no more messages in flight than that, though its group has another deployment without one. What it has
// granted is tried also while the breaker is open and no other worker is there to probe, and what has stalled holds nothing up.
func TestBoundOfOneDeployment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sub := &Subscription{ID: "s", Topic: "order-*", Deployment: "blue", Lease: 60, Timeout: 3600, RetryAfter: 1, MaxConcurrency: 1}
		life, end := context.WithCancel(t.Context())
		d := &Dispatcher{log: hclog.NewNullLogger(), life: life}
		d.sealer.Store(proto.NewSealer(make([]byte, 32)))
		var err error
		if d.metrics, err = newMetrics(nil, d); err != nil {
			t.Fatal(err)
		}
		f := &runner{sub: sub.target(), ep: newEndpoint(sub.target(), &d.pool), http: &requester{client: &http.Client{Transport: silence{}}, url: new(url.URL)}}
		d.backend = backlog{left: func() time.Duration { return stallCheckLead }, during: new(sync.Once), do: func() {
			for range requestsFree { // other topics take all places, and one of their requests opens the breaker
				f.ep.enter(false)
			}
			f.ep.failures = breakerFailures - 1
			time.AfterFunc(time.Second, func() { f.ep.release(overloaded, "HTTP 503", 0) })
		}}
		both := new(groupSettings)
		l := &topicWorker{d: d, runner: f, topic: "order-a", ctx: life, ended: make(chan struct{}, 1), found: true, ensured: both}
		l.settings.Store(both)
		d.loop.Go(l.run)
		synctest.Wait()
		for stalled := range 4 {
			s := f.ep.snapshot()
			if s.stalled != stalled || l.underway.Load() > sub.MaxConcurrency {
				t.Errorf("%s, %d stalled, want %d; %d are under way", s, s.stalled, stalled, l.underway.Load())
			}
			time.Sleep(time.Minute + time.Second)
			synctest.Wait()
		}
		end()
		d.loop.Wait()
		d.pushes.Wait()
	})
}

// The groups of a pattern's topics are changed beside each other, since a request has to do for thousands.
func TestTopicsBesideEachOther(t *testing.T) {
	meet := make(chan struct{})
	err := concurrently(t.Context(), []string{"a", "b"}, func(context.Context, string) error {
		select {
		case meet <- struct{}{}:
		case <-meet:
		case <-time.After(patience):
			return errors.New("one waits for the other to end")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
