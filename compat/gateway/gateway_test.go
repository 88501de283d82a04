package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

// message is a received message as the NDJSON form has it.
type message struct {
	ID      string            `json:"messageId"`
	Receipt string            `json:"receiptHandle"`
	Count   int               `json:"deliveryCount"`
	Type    string            `json:"contentType"`
	Headers map[string]string `json:"headers"`
	Body    []byte            `json:"body"`
}

const ndjson = "application/x-ndjson"

// send publishes and returns the message's ID.
func (a *api) send(topic, body string, headers ...string) string {
	a.t.Helper()
	r := a.call("POST", "/api/v3/topic/"+topic, body, headers...)
	if r.status != 201 {
		a.t.Fatalf("send: %d %s", r.status, r.body)
	}
	return r.head.Get("Vqs-Message-Id")
}

func parse(t *testing.T, r answer) []message {
	t.Helper()
	if r.status == 204 {
		return nil
	}
	if r.status != 200 {
		t.Fatalf("receive: %d %s", r.status, r.body)
	}
	var ms []message
	dec := json.NewDecoder(strings.NewReader(r.body))
	for dec.More() {
		var m message
		if err := dec.Decode(&m); err != nil {
			t.Fatal(err)
		}
		ms = append(ms, m)
	}
	return ms
}

func (a *api) receive(topic, group string, headers ...string) []message {
	a.t.Helper()
	return parse(a.t, a.call("POST", "/api/v3/topic/"+topic+"/consumer/"+group, "", append([]string{"Accept", ndjson}, headers...)...))
}

// one receives exactly one message with the body.
func (a *api) one(topic, group, body string, headers ...string) message {
	a.t.Helper()
	ms := a.receive(topic, group, headers...)
	if len(ms) != 1 || string(ms[0].Body) != body {
		a.t.Fatalf("received %+v, want one message %q", ms, body)
	}
	return ms[0]
}

// later receives a message that comes a second from now, and not before.
func (a *api) later(topic, group, body string, cause func()) message {
	a.t.Helper()
	least := time.Now().Add(time.Second - time.Millisecond) // the server counts in whole milliseconds
	cause()
	m := a.one(topic, group, body, "Tercet-Wait-Seconds", "20")
	if early := time.Until(least); early > 0 {
		a.t.Errorf("message %q came %v too early", body, early)
	}
	return m
}

func (a *api) none(topic, group string, headers ...string) {
	a.t.Helper()
	if ms := a.receive(topic, group, headers...); len(ms) != 0 {
		a.t.Fatalf("received %+v, want nothing", ms)
	}
}

func (a *api) status(want int, r answer) answer {
	a.t.Helper()
	if r.status != want {
		a.t.Fatalf("answered %d %s, want %d", r.status, r.body, want)
	}
	return r
}

func (a *api) ack(want int, topic, group, receipt string) {
	a.t.Helper()
	a.status(want, a.call("DELETE", "/api/v3/topic/"+topic+"/consumer/"+group+"/lease/"+receipt, ""))
}

func (a *api) extend(want int, topic, group, receipt string, seconds int) answer {
	a.t.Helper()
	return a.status(want, a.call("PATCH", "/api/v3/topic/"+topic+"/consumer/"+group+"/lease/"+receipt, fmt.Sprintf(`{"visibilityTimeoutSeconds":%d}`, seconds)))
}

func (a *api) byID(topic, group, id string, headers ...string) answer {
	a.t.Helper()
	return a.call("POST", "/api/v3/topic/"+topic+"/consumer/"+group+"/id/"+id, "", append([]string{"Accept", ndjson}, headers...)...)
}

// TestQueue goes through the protocol on one server.
func TestQueue(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})

	t.Run("send, receive, acknowledge", func(t *testing.T) {
		a := a.in(t)
		id := a.send("orders", "one", "Content-Type", "text/plain", "X-App", "7")
		a.send("orders", "two")
		m := a.one("orders", "g", "one")
		if m.ID != id || m.Count != 1 || m.Type != "text/plain" || m.Headers["x-app"] != "7" {
			t.Errorf("received %+v", m)
		}
		a.ack(204, "orders", "g", m.Receipt)
		a.ack(404, "orders", "g", m.Receipt)
		a.ack(404, "orders", "other", m.Receipt)
		if ms := a.receive("orders", "other", "Vqs-Max-Messages", "10"); len(ms) != 2 {
			t.Errorf("another group received %+v", ms)
		}
		a.ack(204, "orders", "g", a.one("orders", "g", "two").Receipt)
		a.none("orders", "g")
	})
	t.Run("a topic never written to", func(t *testing.T) { a.in(t).none("nothing", "g") })
	t.Run("new before retried, and leases that are released", func(t *testing.T) {
		a := a.in(t)
		a.send("retry", "poison")
		m := a.one("retry", "g", "poison")
		a.extend(200, "retry", "g", m.Receipt, 0)
		a.extend(409, "retry", "g", m.Receipt, 10)
		a.ack(409, "retry", "g", m.Receipt)
		a.send("retry", "fresh")
		a.one("retry", "g", "fresh", "Vqs-Max-Concurrency", "1")
		if got := a.status(429, a.call("POST", "/api/v3/topic/retry/consumer/g", "", "Accept", ndjson, "Vqs-Max-Concurrency", "1")); !strings.Contains(got.body, `"currentInflight":1`) {
			t.Errorf("answered %s", got.body)
		}
		again := a.one("retry", "g", "poison")
		if again.Count != 2 || again.Receipt == m.Receipt {
			t.Errorf("received %+v after %+v", again, m)
		}
		a.ack(409, "retry", "g", m.Receipt)
		a.ack(204, "retry", "g", again.Receipt)
	})
	t.Run("a lease that ran out", func(t *testing.T) {
		a := a.in(t)
		a.send("lease", "x")
		var m message
		again := a.later("lease", "g", "x", func() { m = a.one("lease", "g", "x", "Vqs-Visibility-Timeout-Seconds", "1") })
		a.ack(409, "lease", "g", m.Receipt)
		a.extend(200, "lease", "g", again.Receipt, 60)
		a.ack(204, "lease", "g", again.Receipt)
	})
	t.Run("a lease does not outlive its message", func(t *testing.T) {
		a := a.in(t)
		a.send("short", "x", "Vqs-Retention-Seconds", "60")
		m := a.one("short", "g", "x", "Vqs-Visibility-Timeout-Seconds", "300")
		if got := a.extend(400, "short", "g", m.Receipt, 120); !strings.Contains(got.body, "messageExpiresAt") {
			t.Errorf("answered %s", got.body)
		}
	})
	t.Run("idempotency keys", func(t *testing.T) {
		a := a.in(t)
		first := a.send("keys", "x", "Vqs-Idempotency-Key", "k")
		second := a.send("keys", "y", "Vqs-Idempotency-Key", "k")
		third := a.send("keys", "z", "Vqs-Idempotency-Key", "k")
		other := a.send("keys", "other", "Vqs-Idempotency-Key", "k", "Vqs-Deployment-Id", "d")
		if first == second || second == third || first == other {
			t.Errorf("IDs %s %s %s %s", first, second, third, other)
		}
		for _, id := range []string{second, third} {
			if got := a.status(409, a.byID("keys", "g", id)); !strings.Contains(got.body, `"originalMessageId":"`+first+`"`) {
				t.Errorf("answered %s, want %s", got.body, first)
			}
		}
		if ms := a.receive("keys", "g", "Vqs-Max-Messages", "10"); len(ms) != 2 {
			t.Errorf("received %+v, want the original and the other deployment's", ms)
		}
	})
	t.Run("delay", func(t *testing.T) {
		a := a.in(t)
		id := a.send("delay", "much later", "Vqs-Delay-Seconds", "3600", "Vqs-Idempotency-Key", "k")
		dup := a.send("delay", "much later", "Vqs-Idempotency-Key", "k")
		a.send("delay", "now")
		got := a.status(409, a.byID("delay", "g", id))
		if got.head.Get("Retry-After") == "" || strings.Contains(got.body, "originalMessageId") {
			t.Errorf("answered %s %v", got.body, got.head)
		}
		a.status(409, a.byID("delay", "g", dup))
		a.one("delay", "g", "now")
		a.none("delay", "g")
		m := a.later("delay", "g", "late", func() {
			id = a.send("delay", "late", "Vqs-Delay-Seconds", "1", "Vqs-Idempotency-Key", "l")
			a.send("delay", "late", "Vqs-Idempotency-Key", "l")
		})
		if m.ID != id {
			t.Errorf("received %s, sent %s", m.ID, id)
		}
		a.status(409, a.byID("delay", "g", id))
		a.ack(204, "delay", "g", m.Receipt)
		a.status(410, a.byID("delay", "g", id))
	})
	t.Run("by ID", func(t *testing.T) {
		a := a.in(t)
		first, second := a.send("ids", "1"), a.send("ids", "2")
		ms := parse(t, a.status(200, a.byID("ids", "g", second)))
		if len(ms) != 1 || string(ms[0].Body) != "2" {
			t.Fatalf("received %+v", ms)
		}
		if got := a.status(409, a.byID("ids", "g", second)); got.head.Get("Retry-After") == "" {
			t.Errorf("no Retry-After: %v", got.head)
		}
		a.ack(204, "ids", "g", ms[0].Receipt)
		a.status(410, a.byID("ids", "g", second))
		m := a.one("ids", "g", "1", "Vqs-Max-Messages", "10")
		if m.ID != first {
			t.Errorf("received %s", m.ID)
		}
		a.none("ids", "g")
		a.ack(204, "ids", "g", m.Receipt)
		a.status(410, a.byID("ids", "g", first))
		a.status(410, a.byID("ids", "g", second))
		a.status(404, a.byID("ids", "g", "abc"))
		a.status(404, a.byID("other", "g", first))
	})
	t.Run("peek", func(t *testing.T) {
		a := a.in(t)
		a.send("peek", "x")
		for range 2 {
			m := a.one("peek", "g", "x", "Vqs-Visibility-Timeout-Seconds", "0")
			a.ack(409, "peek", "g", m.Receipt)
		}
		if m := a.one("peek", "g", "x"); m.Count != 1 {
			t.Errorf("a peek was counted: %+v", m)
		}
	})
	t.Run("deployments", func(t *testing.T) {
		a := a.in(t)
		for i := range 6 {
			a.send("dep", strconv.Itoa(i), "Vqs-Deployment-Id", []string{"a", "b"}[i%2])
		}
		a.send("dep", "free")
		for _, want := range []string{"1", "3", "5"} {
			m := a.one("dep", "g", want, "Vqs-Deployment-Id", "b")
			a.status(404, a.call("DELETE", "/api/v3/topic/dep/consumer/g/lease/"+m.Receipt, "", "Vqs-Deployment-Id", "a"))
			a.ack(204, "dep", "g", m.Receipt)
		}
		a.none("dep", "g", "Vqs-Deployment-Id", "b")
		a.one("dep", "g", "0", "Vqs-Deployment-Id", "a")
		for deployment, want := range map[string]string{"a": "2 4", "b": "", "": "2 4 free"} {
			headers := []string{"Vqs-Max-Messages", "10", "Vqs-Visibility-Timeout-Seconds", "0"}
			if deployment != "" {
				headers = append(headers, "Vqs-Deployment-Id", deployment)
			}
			bodies := ""
			for _, m := range a.receive("dep", "g", headers...) {
				bodies += " " + string(m.Body)
			}
			if strings.TrimSpace(bodies) != want {
				t.Errorf("a peek for deployment %q shows%s, want %s", deployment, bodies, want)
			}
		}
		if ms := a.receive("dep", "g", "Vqs-Max-Messages", "10"); len(ms) != 3 {
			t.Errorf("without a deployment %+v were received, want 2, 4 and free", ms)
		}
	})
	t.Run("retries of another deployment", func(t *testing.T) {
		a := a.in(t)
		a.send("again", "x", "Vqs-Deployment-Id", "a")
		a.extend(200, "again", "g", a.one("again", "g", "x", "Vqs-Deployment-Id", "a").Receipt, 0)
		a.none("again", "g", "Vqs-Deployment-Id", "b")
		if m := a.one("again", "g", "x", "Vqs-Deployment-Id", "a", "Vqs-Visibility-Timeout-Seconds", "0"); m.Count != 2 {
			t.Errorf("a peek shows %+v", m)
		}
		m := a.one("again", "g", "x", "Vqs-Deployment-Id", "a")
		a.none("again", "g")
		a.extend(200, "again", "g", m.Receipt, 0)
		a.none("again", "g", "Vqs-Deployment-Id", "b")
		ms := parse(t, a.status(200, a.byID("again", "g", m.ID)))
		a.none("again", "g")
		a.ack(204, "again", "g", ms[0].Receipt)
		if keys := r.Do("KEYS", "{again}:tercet:group:*"); keys != "" {
			t.Errorf("the group is done, and there are still %s", keys)
		}
	})
	t.Run("a group that starts at the end", func(t *testing.T) {
		a := a.in(t)
		a.send("latest", "before")
		a.none("latest", "g", "Vqs-Cursor-Fallback", "latest")
		a.send("latest", "after")
		a.one("latest", "g", "after", "Vqs-Cursor-Fallback", "earliest")
	})
	t.Run("a wait ends with the message", func(t *testing.T) {
		a := a.in(t)
		got := make(chan []message, 1)
		go func() { got <- a.receive("wait", "g", "Tercet-Wait-Seconds", "60") }()
		testenv.Until(t, "the receive to wait", func() error {
			if !strings.Contains(r.Do("CLIENT", "LIST"), "cmd=xread") {
				return fmt.Errorf("no blocked client")
			}
			return nil
		})
		r.Do("XADD", "wait", "*", "name", "Ada", "n", "1") // another program's entry
		ms := <-got
		if len(ms) != 1 || string(ms[0].Body) != `{"name":"Ada","n":"1"}` || ms[0].Type != "application/json" {
			t.Errorf("received %+v", ms)
		}
	})
	t.Run("entries that are no text", func(t *testing.T) {
		a := a.in(t)
		c := r.Client()
		if err := c.Do(t.Context(), c.B().Arbitrary("XADD").Keys("binary").Args("*", "a", "\xff", "a", "2").Build()).Error(); err != nil {
			t.Fatal(err)
		}
		a.one("binary", "g", `[["YQ==","/w=="],["YQ==","Mg=="]]`)
	})
	t.Run("native consumers keep what is theirs", func(t *testing.T) {
		a := a.in(t)
		id := a.send("native", "x")
		a.none("native", "g", "Vqs-Cursor-Fallback", "latest")
		r.Do("XGROUP", "SETID", "native", "g", "0")
		r.Do("XREADGROUP", "GROUP", "g", "someone", "STREAMS", "native", ">")
		a.none("native", "g")
		a.status(409, a.byID("native", "g", id))
		if got := r.Do("XPENDING", "native", "g"); !strings.Contains(got, "someone") {
			t.Errorf("pending: %s", got)
		}
	})
	t.Run("an entry that no message ID can name", func(t *testing.T) {
		a := a.in(t)
		r.Do("XADD", "wide", "1-4294967296", "a", "b")
		a.send("wide", "x")
		if ms := a.receive("wide", "g", "Vqs-Max-Messages", "10"); len(ms) != 1 || string(ms[0].Body) != "x" {
			t.Errorf("received %+v, want the message alone", ms)
		}
		if got := r.Do("XPENDING", "wide", "g", "-", "+", "1"); !strings.Contains(got, "1-4294967296") {
			t.Errorf("the entry cannot be claimed: %s", got)
		}
	})
	t.Run("a key that is no stream", func(t *testing.T) {
		a := a.in(t)
		r.Do("SET", "text", "x")
		a.status(409, a.call("POST", "/api/v3/topic/text", "x"))
		a.status(409, a.call("POST", "/api/v3/topic/text", "x", "Vqs-Delay-Seconds", "1"))
		a.status(409, a.call("POST", "/api/v3/topic/text", "x", "Vqs-Delay-Seconds", "1", "Vqs-Idempotency-Key", "k"))
	})
	t.Run("expiry", func(t *testing.T) {
		a := a.in(t)
		id := a.send("gone", "x")
		a.send("gone", "y")
		// The entry is written anew with an expiry in the past: retentions are a minute at least.
		entry := strings.Fields(r.Do("XRANGE", "gone", "-", "+", "COUNT", "1"))[0]
		r.Do("DEL", "gone")
		r.Do("XADD", "gone", entry, "body", "x", "content-type", "text/plain", "tercet-expires", "1000")
		a.send("gone", "y")
		a.one("gone", "g", "y")
		if got := strings.Fields(r.Do("XPENDING", "gone", "g")); got[0] != "1" {
			t.Errorf("%s entries are pending, want the living one alone", got[0])
		}
		a.status(404, a.byID("gone", "g", id))
		a.sweep("gone")
		if n := r.Do("XLEN", "gone"); n != "1" {
			t.Errorf("%s entries are left, want 1", n)
		}
	})
	t.Run("expiry behind entries of others", func(t *testing.T) {
		a := a.in(t)
		expired := func(count int) {
			r.Do("EVAL", "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'body', 'x', 'content-type', 'text/plain', 'tercet-expires', '1000') end", "1", "mixed", strconv.Itoa(count))
		}
		for range 2 { // the second time from the place that the first one reached
			r.Do("XADD", "mixed", "*", "name", "Ada")
			expired(sweepScanMax + 1)
			a.sweep("mixed")
		}
		a.send("mixed", "alive")
		expired(1)
		a.sweep("mixed")
		if got := strings.Fields(r.Do("XRANGE", "mixed", "-", "+")); r.Do("XLEN", "mixed") != "3" || strings.Count(strings.Join(got, " "), "Ada") != 2 {
			t.Errorf("left: %v, want two entries of others and the living message", got)
		}
	})
}

// sweep removes what has expired from a topic, as it will be some time after.
func (a *api) sweep(topic string) {
	a.t.Helper()
	if left, err := a.g.sweep(a.t.Context(), task{-sweepSlack, topic}); err != nil || left == 0 {
		a.t.Fatalf("sweeping %s: %v, %v", topic, left, err)
	}
}

// TestLostSecret takes the secret of receipts from the upstream, and has another gateway start before it is back.
func TestLostSecret(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	for _, how := range []string{"lost", "replaced"} {
		a.send("t", how)
		m := a.one("t", "g", how)
		own := a.g.Secret()
		r.Do("DEL", secretKey)
		if how == "replaced" { // a gateway started meanwhile, and made one of its own
			younger := strings.Repeat("\x7f", secretBytes)
			r.Do("SET", secretKey, younger)
			forged := proto.NewSealer([]byte(younger)).Receipt(proto.Receipt{Topic: groupHash("t", "g"), Group: 1, Offset: 1, Epoch: 1})
			defer func() { a.ack(400, "t", "g", forged) }()
		}
		b := open(t, Options{Target: Target{Addr: r.Addr()}})
		testenv.Until(t, "one secret for both", func() error {
			if !bytes.Equal(b.g.Secret(), own) {
				return fmt.Errorf("another one")
			}
			return nil
		})
		if !bytes.Equal(a.g.Secret(), own) {
			t.Errorf("%s: the older gateway gave its secret up", how)
		}
		b.ack(204, "t", "g", m.Receipt)
	}
}

// TestWaitsEnd has waits for messages end when the gateway stops, and when the upstream is away for longer than a request may
// take.
func TestWaitsEnd(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	wait := func(a *api) chan answer {
		t.Helper()
		got := make(chan answer, 1)
		go func() {
			r, err := a.try(t.Context(), "POST", "/api/v3/topic/t/consumer/g", "", "Accept", ndjson, "Tercet-Wait-Seconds", "60")
			if err != nil {
				t.Error(err)
			}
			got <- r
		}()
		testenv.Until(t, "the receive to wait", func() error {
			if !strings.Contains(r.Do("CLIENT", "LIST"), "cmd=xread") {
				return fmt.Errorf("no blocked client")
			}
			return nil
		})
		return got
	}
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	stopped := wait(a)
	a.s.Drain()
	if got := <-stopped; got.status != 503 || !strings.Contains(got.body, "draining") {
		t.Errorf("a wait at a gateway that stops: %d %s", got.status, got.body)
	}
	b := openServer(t, Options{Target: Target{Addr: r.Addr()}}, server.Options{Limits: server.Limits{RequestTimeout: time.Millisecond}}, contact.Options{})
	r.Kill()
	if got := b.call("POST", "/api/v3/topic/t/consumer/g", "", "Accept", ndjson, "Tercet-Wait-Seconds", "1"); got.status < 500 {
		t.Errorf("a wait without an upstream: %d %s", got.status, got.body)
	}
}

// in is the same API for a subtest.
func (a *api) in(t *testing.T) *api {
	b := *a
	b.t = t
	return &b
}

// TestMaxDeliveries parks a message that fails too often.
func TestMaxDeliveries(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}, MaxDeliveries: 2, Park: settings.On})
	a.send("t", "bad")
	for range 2 {
		a.extend(200, "t", "g", a.one("t", "g", "bad").Receipt, 0)
	}
	if got := r.Do("ZCARD", "{t}:tercet:group:g:parked"); got != "1" {
		t.Errorf("%s messages are parked after the last failure", got)
	}
	a.none("t", "g")
	byID := func(a *api, topic, id string, headers ...string) message {
		t.Helper()
		return parse(t, a.status(200, a.byID(topic, "g", id, headers...)))[0]
	}
	// A group that receives by ID alone, whose last lease runs out.
	id := a.send("t", "alone")
	a.extend(200, "t", "g", byID(a, "t", id).Receipt, 0)
	byID(a, "t", id, "Vqs-Visibility-Timeout-Seconds", "1")
	testenv.Until(t, "the dead letter", func() error {
		if got := a.call("GET", "/v1/topics/t/groups/g/parked", ""); strings.Count(got.body, `"messageId"`) != 2 {
			return fmt.Errorf("%s", got.body)
		}
		return nil
	})
	if got := a.status(409, a.byID("t", "g", id)); !strings.Contains(got.body, `"parked"`) {
		t.Errorf("a dead letter by its ID: %s", got.body)
	}
	a.none("t", "g", "Vqs-Max-Messages", "10")
	// Without dead letters the group is done with it, also where its position comes later.
	b := open(t, Options{Target: Target{Addr: r.Addr()}, MaxDeliveries: 1, Park: settings.Off})
	id = b.send("u", "x")
	b.extend(200, "u", "g", byID(b, "u", id).Receipt, 0)
	b.status(410, b.byID("u", "g", id))
	b.none("u", "g")
}

// TestWaitingIsQuiet has receives wait beside a message that is due and not for them: they do not ask for it all the time.
func TestWaitingIsQuiet(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	var scripts atomic.Int64
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		if runsScript(args) {
			scripts.Add(1)
		}
		return args
	})
	a := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}})
	wait := func(want int, headers ...string) {
		t.Helper()
		before := scripts.Load()
		a.status(want, a.call("POST", "/api/v3/topic/t/consumer/g", "", append([]string{"Accept", ndjson, "Tercet-Wait-Seconds", "2"}, headers...)...))
		if n := scripts.Load() - before; n > 20 {
			t.Errorf("a wait of two seconds with %v ran %d scripts", headers, n)
		}
	}
	a.send("t", "x", "Vqs-Deployment-Id", "a")
	a.extend(200, "t", "g", a.one("t", "g", "x").Receipt, 0)
	wait(204, "Vqs-Deployment-Id", "b")
	a.send("t", "y")
	a.one("t", "g", "y")
	wait(429, "Vqs-Max-Concurrency", "1")
}

// TestWaitingReadsLittle has a receive wait while many large entries come at once.
func TestWaitingReadsLittle(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}})
	done := make(chan struct{})
	go func() {
		defer close(done)
		a.receive("t", "g", "Tercet-Wait-Seconds", "20")
	}()
	testenv.Until(t, "the receive to wait", func() error {
		if !strings.Contains(r.Do("CLIENT", "LIST"), "cmd=xread") {
			return fmt.Errorf("no blocked client")
		}
		return nil
	})
	r.Do("EVAL", "for _ = 1, 30 do redis.call('XADD', KEYS[1], '*', 'x', string.rep('x', 2^20)) end", "1", "t")
	<-done
	sent, _ := strconv.Atoi(parseInfo(r.Do("INFO", "stats"))["total_net_output_bytes"])
	if sent > 15<<20 {
		t.Errorf("one message was received, and the upstream sent %d MiB", sent>>20)
	}
	// What has expired is looked at in small portions, too.
	result, err := scriptSweep.Exec(t.Context(), a.g.up.current.Load().Client, sweepKeys("t"), []string{"0", "100", "", ""}).ToArray()
	if err != nil {
		t.Fatal(err)
	}
	if cursor, _ := result[0].ToString(); cursor == "" || r.Do("XRANGE", "t", "("+cursor, "+", "COUNT", "1") == "" {
		t.Errorf("one script looked at 30 MiB, up to %q", cursor)
	}
}

// TestStrangeExpiry has other programs write anything into the field for the expiry: their entries are messages like any other.
func TestStrangeExpiry(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}})
	values := []string{"soon", "-5", "1e400", "", "99999999999999999999"}
	for _, v := range values {
		r.Do("XADD", "t", "*", "tercet-expires", v)
	}
	for range 2 {
		ms := a.receive("t", "g", "Vqs-Max-Messages", "10")
		if len(ms) != len(values) {
			t.Errorf("%d of %d messages were given out", len(ms), len(values))
		}
		for _, m := range ms {
			a.extend(200, "t", "g", m.Receipt, 0)
		}
	}
	a.sweep("t")
	if n := r.Do("XLEN", "t"); n != strconv.Itoa(len(values)) {
		t.Errorf("%s entries are left", n)
	}
}

// TestFreed ends a lease: who waits at a group's limit is woken, and nobody else.
func TestFreed(t *testing.T) {
	full, other := &waiter{woken: make(chan struct{}, 1)}, &waiter{woken: make(chan struct{}, 1)}
	full.full.Store(true)
	var w waits
	w.init(nil)
	w.byTopic["t"] = &watcher{waiting: map[*waiter]struct{}{full: {}, other: {}}}
	w.freed("t")
	if len(full.woken) != 1 || len(other.woken) != 0 {
		t.Errorf("woken: %d at the limit, %d others", len(full.woken), len(other.woken))
	}
}

// TestOldDeployment leaves more than a thousand messages of a deployment due that nobody asks for any more. Those of another one come all the same.
func TestOldDeployment(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	const old = 1100
	batch := strings.Repeat("--b\r\n\r\nold\r\n", 100) + "--b--\r\n"
	for range old / 100 {
		a.status(200, a.call("POST", "/api/v3/topic/t/batch", batch, "Content-Type", "multipart/mixed; boundary=b", "Vqs-Deployment-Id", "old"))
	}
	for range old / 10 {
		if n := len(a.receive("t", "g", "Vqs-Max-Messages", "10", "Vqs-Visibility-Timeout-Seconds", "1")); n != 10 {
			t.Fatalf("received %d", n)
		}
	}
	a.send("t", "new", "Vqs-Deployment-Id", "new")
	m := a.one("t", "g", "new", "Vqs-Deployment-Id", "new")
	testenv.Until(t, "the end of the old leases", func() error {
		now, err := strconv.Atoi(strings.Fields(r.Do("TIME"))[0])
		if err != nil {
			return err
		}
		if n := r.Do("ZCOUNT", "{t}:tercet:group:g:next", "-inf", strconv.Itoa(now*1000)); n != strconv.Itoa(old) {
			return fmt.Errorf("%s are due", n)
		}
		return nil
	})
	a.extend(200, "t", "g", m.Receipt, 0)
	a.one("t", "g", "new", "Vqs-Deployment-Id", "new", "Tercet-Wait-Seconds", "60")
	if ms := a.receive("t", "g", "Vqs-Max-Messages", "10", "Vqs-Deployment-Id", "old"); len(ms) != 10 || ms[0].Count != 2 {
		t.Errorf("the old deployment receives %+v", ms)
	}
}

// TestAbandonedReceive has clients go while the upstream works for them: others get the messages at once.
func TestAbandonedReceive(t *testing.T) {
	testenv.Integration(t)
	var hold atomic.Pointer[chan bool]
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		if held := hold.Load(); held != nil && runsScript(args) {
			hold.Store(nil)
			*held <- true // the script is on its way
			<-*held       // and the client has gone
		}
		return args
	})
	a := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}})
	id, err := proto.NewSealer(a.g.Secret()).ParseMessageID(a.send("t", "x"))
	if err != nil {
		t.Fatal(err)
	}
	for i, receive := range []proto.Command{
		&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour}, &proto.ReceiveID{Topic: "t", Group: "g", ID: id, Visibility: time.Hour},
	} {
		held := make(chan bool)
		hold.Store(&held)
		ctx, cancel := context.WithCancel(t.Context())
		answered := make(chan error, 1)
		go func() {
			_, err := a.g.Propose(ctx, raft.Proposal{Command: receive.AppendTo(nil)})
			answered <- err
		}()
		<-held
		cancel()
		held <- true
		if err := <-answered; err == nil {
			t.Errorf("%T: somebody was answered who had gone", receive)
		}
		m := a.one("t", "g", "x", "Tercet-Wait-Seconds", "60")
		if m.Count != 1+i {
			t.Errorf("%T: delivery %d after it was abandoned", receive, m.Count)
		}
		a.extend(200, "t", "g", m.Receipt, 0)
	}
}

// TestOutOfMemory has a server at its limit refuse new messages, and everything that makes room go on.
func TestOutOfMemory(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	a.send("t", "now")
	a.send("t", "soon", "Vqs-Delay-Seconds", "1")
	r.Do("XADD", "t", "*", "body", "gone", "content-type", "text/plain", "tercet-expires", "1000")
	r.Do("CONFIG", "SET", "maxmemory", "1")
	a.status(429, a.call("POST", "/api/v3/topic/t", "x"))
	a = open(t, Options{Target: Target{Addr: r.Addr()}}) // or nobody could make room after a restart
	for _, body := range []string{"now", "soon"} {
		m := a.one("t", "g", body, "Tercet-Wait-Seconds", "60")
		a.extend(200, "t", "g", m.Receipt, 60)
		a.ack(204, "t", "g", m.Receipt)
	}
	a.sweep("t")
	if n := r.Do("XLEN", "t"); n != "2" {
		t.Errorf("%s entries are left, want the two that have not expired", n)
	}
}

// TestNumbersAreNew loses all that the server knew. IDs that were given out before name nothing then.
func TestNumbersAreNew(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	before := a.send("t", "before", "Vqs-Delay-Seconds", "3600")
	r.Do("FLUSHALL")
	if after := a.send("t", "after", "Vqs-Delay-Seconds", "3600"); after == before {
		t.Errorf("two messages are called %s", after)
	}
	a.status(404, a.byID("t", "g", before))
}

// TestParked lists dead letters, drops one, and makes the others deliverable again: their deliveries are counted on, and the
// limit counts anew.
func TestParked(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}, MaxDeliveries: 2, Park: settings.On})
	park := func(bodies ...string) {
		t.Helper()
		for range 2 {
			for _, body := range bodies {
				a.extend(200, "t", "g", a.one("t", "g", body).Receipt, 0)
			}
		}
		a.none("t", "g", "Vqs-Max-Messages", "10")
	}
	var ids []string
	for _, body := range []string{"a", "b", "c"} {
		ids = append(ids, a.send("t", body))
	}
	park("a", "b", "c")
	type listed struct {
		Messages []struct {
			MessageID, LastError string
			Deliveries           int
			Body                 []byte
		}
		Next uint64
	}
	list := func(query string) (l listed) {
		t.Helper()
		got := a.status(200, a.call("GET", "/v1/topics/t/groups/g/parked"+query, ""))
		if err := json.Unmarshal([]byte(got.body), &l); err != nil {
			t.Fatal(err)
		}
		return l
	}
	change := func(what, body string, want int) {
		t.Helper()
		got := a.status(200, a.call("POST", "/v1/topics/t/groups/g/parked/"+what, body, "Content-Type", "application/json"))
		var done struct{ Count int }
		if err := json.Unmarshal([]byte(got.body), &done); err != nil || done.Count != want {
			t.Errorf("%s %s: %s, want %d", what, body, got.body, want)
		}
	}
	all := list("")
	if len(all.Messages) != 3 || all.Next != 0 || all.Messages[1].MessageID != ids[1] || all.Messages[1].Deliveries != 2 ||
		string(all.Messages[1].Body) != "b" || all.Messages[1].LastError != "released without a reason" {
		t.Errorf("listed %+v", all)
	}
	first := list("?limit=2")
	if len(first.Messages) != 2 || first.Next == 0 {
		t.Fatalf("a page of two: %+v", first)
	}
	if rest := list(fmt.Sprintf("?limit=2&from=%d", first.Next)); len(rest.Messages) != 1 || rest.Messages[0].MessageID != ids[2] || rest.Next != 0 {
		t.Errorf("the page after it: %+v", rest)
	}
	if l := list("?error=nothing"); len(l.Messages) != 0 {
		t.Errorf("by reason: %+v", l)
	}
	change("drop", `{"all": true, "dryRun": true}`, 3)
	change("drop", `{"messageIds": ["`+ids[1]+`"]}`, 1)
	change("redrive", `{"error": "max_deliveries", "max": 1}`, 1)
	if got := a.one("t", "g", "a"); got.Count != 3 {
		t.Errorf("delivery %d of what came back, want 3", got.Count)
	} else {
		a.extend(200, "t", "g", got.Receipt, 0)
	}
	change("redrive", `{"all": true}`, 1)
	seen := map[string]int{}
	for _, m := range a.receive("t", "g", "Vqs-Max-Messages", "10") {
		seen[string(m.Body)] = m.Count
		a.extend(200, "t", "g", m.Receipt, 0)
	}
	if fmt.Sprint(seen) != "map[a:4 c:3]" {
		t.Errorf("received %v, want a for the fourth time and c for the third", seen)
	}
	if m := a.one("t", "g", "c", "Vqs-Max-Messages", "10"); m.Count != 4 {
		t.Errorf("received %+v; a is a dead letter again, and c has one delivery left", m)
	}
	if l := list(""); len(l.Messages) != 1 || l.Messages[0].MessageID != ids[0] {
		t.Errorf("dead letters in the end: %+v", l)
	}
	if got := r.Do("XPENDING", "t", "g"); !strings.HasPrefix(got, "2") {
		t.Errorf("pending: %s, want a and c", got)
	}
}

// TestRelease ends a lease with a reason: the message comes again after the time that was asked for, and the reason is where
// it is parked.
func TestRelease(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}, MaxDeliveries: 2, Park: settings.On})
	a.send("t", "x")
	release := func(m message, seconds int) {
		t.Helper()
		a.status(200, a.call("PATCH", "/api/v3/topic/t/consumer/g/lease/"+m.Receipt, fmt.Sprintf(`{"visibilityTimeoutSeconds":%d,"release":true,"reason":"card declined"}`, seconds)))
		a.ack(409, "t", "g", m.Receipt)
	}
	m := a.one("t", "g", "x")
	release(a.later("t", "g", "x", func() { release(m, 1) }), 0)
	a.none("t", "g")
	if got := a.call("GET", "/v1/topics/t/groups/g/parked", ""); !strings.Contains(got.body, `"lastError":"card declined"`) {
		t.Errorf("parked: %s", got.body)
	}
	a.status(200, a.call("POST", "/v1/topics/t/groups/g/parked/redrive", `{"all":true}`, "Content-Type", "application/json"))
	a.ack(204, "t", "g", a.one("t", "g", "x").Receipt)
	if keys := r.Do("KEYS", "{t}:tercet:group:*"); keys != "" {
		t.Errorf("the group is done, and there are still %s", keys)
	}
}

// TestTooLargeMessage sends more than a gateway takes.
func TestTooLargeMessage(t *testing.T) {
	testenv.Integration(t)
	a := open(t, Options{Target: Target{Addr: redistest.Start(t).Addr()}})
	got := a.status(413, a.call("POST", "/api/v3/topic/t", strings.Repeat("x", 1<<20+1)))
	if !strings.Contains(got.body, "message_too_large") || !strings.Contains(got.body, "1048576") {
		t.Errorf("answered %s", got.body)
	}
	a.send("t", strings.Repeat("x", 1<<20))
}

func TestDebounceKeyDeliversBoth(t *testing.T) {
	testenv.Integration(t)
	a := open(t, Options{Target: Target{Addr: redistest.Start(t).Addr()}})
	for range 2 {
		r := a.status(201, a.call("POST", "/api/v3/topic/t", "x", "Vqs-Delay-Seconds", "1", "Tercet-Debounce-Key", "k"))
		if got := r.head.Get("Tercet-Warning"); !strings.Contains(got, "not debounced") {
			t.Errorf("the warning is %q", got)
		}
	}
	received := 0
	testenv.Until(t, "both messages", func() error {
		received += len(a.receive("t", "g"))
		if received < 2 {
			return fmt.Errorf("received %d", received)
		}
		return nil
	})
}

// TestBatch stores a batch as one, or nothing of it.
func TestBatch(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	batch := func(sizes ...int) answer {
		var b strings.Builder
		for _, n := range sizes {
			fmt.Fprintf(&b, "--b\r\nContent-Type: text/plain\r\n\r\n%s\r\n", strings.Repeat("x", n))
		}
		return a.call("POST", "/api/v3/topic/t/batch", b.String()+"--b--\r\n", "Content-Type", "multipart/mixed; boundary=b")
	}
	a.status(200, batch(1, 1, 1))
	if ms := a.receive("t", "g", "Vqs-Max-Messages", "10"); len(ms) != 3 {
		t.Errorf("received %+v", ms)
	}
	// The service's serverless caches take less than 4000 arguments.
	var part strings.Builder
	part.WriteString("--b\r\n")
	for i := range 30 {
		fmt.Fprintf(&part, "X-%d: v\r\n", i)
	}
	part.WriteString("\r\nx\r\n")
	var most atomic.Int64
	f := newFront(t, r.Addr(), func(_ net.Conn, args []string) []string {
		most.Store(max(most.Load(), int64(len(args))))
		return args
	})
	wide := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}})
	wide.status(200, wide.call("POST", "/api/v3/topic/wide/batch", strings.Repeat(part.String(), 100)+"--b--\r\n", "Content-Type", "multipart/mixed; boundary=b"))
	if m := wide.one("wide", "g", "x"); len(m.Headers) != 30 || m.Headers["x-29"] != "v" {
		t.Errorf("received the headers %v", m.Headers)
	}
	if n := most.Load(); n < 100 || n >= 4000 {
		t.Errorf("a command had %d arguments", n)
	}
	// The first message brings the server to its limit; the others could not be stored by themselves.
	used, err := strconv.Atoi(strings.TrimSpace(strings.TrimPrefix(strings.Split(r.Do("INFO", "memory"), "\n")[1], "used_memory:")))
	if err != nil {
		t.Fatal(err)
	}
	r.Do("CONFIG", "SET", "maxmemory", strconv.Itoa(used+400_000))
	got := batch(900_000, 1, 1)
	r.Do("CONFIG", "SET", "maxmemory", "0")
	if n := r.Do("XLEN", "t"); got.status == 200 && n != "6" || got.status != 200 && n != "3" {
		t.Errorf("answered %d %s, and %s messages are there", got.status, got.body, n)
	}
}

// TestTwoGateways lets consumers of two gateways work on one group with leases that run out, and checks that no two
// leases on one message overlap and nothing is lost.
func TestTwoGateways(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	seed := testenv.Seed(t)
	r := redistest.Start(t)
	gates := []*api{open(t, Options{Target: Target{Addr: r.Addr()}}), open(t, Options{Target: Target{Addr: r.Addr()}})}
	const messages, consumers = 300, 8
	type lease struct{ from, until time.Time }
	var mu sync.Mutex
	leases := make(map[string][]lease)
	acked := make(map[string]int)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	var wg sync.WaitGroup
	for i := range consumers {
		a := gates[i%2]
		rnd := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() {
			for ctx.Err() == nil {
				mu.Lock()
				done := len(acked) == messages
				mu.Unlock()
				if done {
					return
				}
				// A lease lasts a second from when it is granted, which is not before it is asked for; the server counts in whole milliseconds.
				least := time.Now().Add(time.Second - time.Millisecond)
				got, err := a.try(ctx, "POST", "/api/v3/topic/t/consumer/g", "", "Accept", ndjson, "Vqs-Max-Messages", "3",
					"Vqs-Visibility-Timeout-Seconds", "1", "Tercet-Wait-Seconds", "1")
				if err != nil || got.status != 200 {
					continue
				}
				granted := time.Now() // the lease began before
				for _, m := range parse(t, got) {
					abandon := rnd.IntN(4) == 0
					end := least
					status := 0
					if !abandon {
						sent := time.Now()
						res, err := a.try(ctx, "DELETE", "/api/v3/topic/t/consumer/g/lease/"+m.Receipt, "")
						if err == nil {
							status = res.status
						}
						if status == 204 {
							end = sent // it was valid when the acknowledgement arrived
						}
					}
					mu.Lock()
					leases[m.ID] = append(leases[m.ID], lease{granted, end})
					if status == 204 {
						acked[m.ID]++
					}
					mu.Unlock()
				}
			}
		})
	}
	for i := range messages {
		gates[i%2].send("t", strconv.Itoa(i))
	}
	wg.Wait()
	if len(acked) != messages {
		t.Errorf("%d of %d messages were acknowledged", len(acked), messages)
	}
	redelivered := 0
	for id, n := range acked {
		if n != 1 {
			t.Errorf("message %s was acknowledged %d times", id, n)
		}
		ls := leases[id]
		redelivered += len(ls) - 1
		for i := range ls {
			for j := range ls {
				// One that was heard of after its end overlaps with nothing.
				if i != j && ls[i].from.Before(ls[i].until) && ls[i].from.Before(ls[j].until) && ls[j].from.Before(ls[i].from) {
					t.Errorf("message %s: leases overlap: %v %v", id, ls[i], ls[j])
				}
			}
		}
	}
	if redelivered == 0 {
		t.Error("no lease ran out: the test shows nothing")
	}
	t.Logf("%d messages, %d redeliveries", messages, redelivered)
}

// TestDueButNotPlaced asks for a delayed message whose time has come, before anybody has put it into the stream.
func TestDueButNotPlaced(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}})
	id := a.send("t", "x", "Vqs-Delay-Seconds", "3600", "Vqs-Idempotency-Key", "k")
	duplicate := a.send("t", "x", "Vqs-Idempotency-Key", "k")
	r.Do("ZADD", "{t}:tercet:delayed", "1", r.Do("ZRANGE", "{t}:tercet:delayed", "0", "0"))
	if got := a.status(409, a.byID("t", "g", duplicate)); !strings.Contains(got.body, `"duplicate`) {
		t.Errorf("its duplicate: %s", got.body)
	}
	a.status(200, a.byID("t", "g", id))
}
