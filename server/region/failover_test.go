package region_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/certs"
	"tercet.dev/tercet/server/region"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
	"tercet.dev/tercet/test/harness"
)

const (
	deferred = `{"deferred":true}`
	outbox   = "/v1/topics/" + limits.OutboxPrefix + "iad1"
	parked   = outbox + "/groups/" + region.Group + "/parked"
)

func TestForwardDeferRelocate(t *testing.T) {
	t.Parallel()
	home, away := pair(t, nil)
	home.manage("PUT", "/v1/topics/short", `{"retentionMaxSeconds":300}`)
	home.send("", "orders", "direct").want(201, "messageId")
	if r := away.send("", "orders", "forwarded", wire.HeaderIdempotencyKey, "k1").want(201, "messageId"); r.header.Get(wire.HeaderZones) != "1" {
		t.Errorf("headers of a forwarded response: %v", r.header)
	}
	away.batch("orders", "", "b1", "vqs-delay-seconds: x\n", "bad").want(200, `"sent"`).want(200, "invalid_header")
	away.do("", "POST", "/api/v3/topic/orders", strings.NewReader("local")).want(201, "")
	away.do("", "POST", "/regions/fra1/api/v3/topic/orders", nil).want(400, "unknown_region")
	away.do("", "POST", "/regions/iad1/api/v3/topic/orders/consumer/g", nil).want(400, "bad_request")
	away.do("", "POST", "/regions/cle1/api/v3/topic/none/consumer/g", nil, "Accept", wire.MediaNDJSON).want(204, "")

	home.stop()
	away.send("", "orders", "d1").want(202, deferred)
	away.send("", "orders", "repeat of forwarded", wire.HeaderIdempotencyKey, "k1").want(202, deferred)
	away.batch("orders", "", "d2", "vqs-delay-seconds: x\n", "bad", "", "d3").
		want(200, `[{"status":"deferred","messageId":null},{"status":"failed","statusCode":400`)
	away.send("", "rich", "rich", "Content-Type", "text/x-rich", "X-Tenant", "acme", wire.HeaderDeployment, "dpl_1",
		wire.HeaderRetention, "5000", wire.HeaderDelay, "1600").want(202, deferred)
	away.send("", "short", "expires by the topic's maximum").want(202, deferred)
	away.send("", "plain", "plain").want(202, deferred)
	away.await("the backlog", func(n wire.Neighbour) bool {
		return n.State == wire.NeighbourDown && n.Deferred == 7 && n.OldestAt != "" && n.DeferredBytes > 0
	})
	away.manage("GET", "/metrics", "").want(200, `tercet_deferred_messages{region="iad1",state="waiting"} 7`).want(200, `tercet_region_up{region="iad1"} 0`)
	away.wantBodies("orders", "local")

	away.stop()
	away.start()
	away.awaitState(wire.NeighbourDown)
	away.send("", "orders", "d4").want(202, deferred)
	away.manage("POST", "/v1/clock/advance", `{"seconds":1000,"waitSeconds":0}`)
	home.start()
	away.awaitRelocation(0)
	home.wantBodies("orders", "direct forwarded b1 d1 d2 d3 d4")
	home.wantBodies("short", "")
	// Of the 1000 s of age, a slow machine may add up to 300.
	left := func(m message, want time.Duration) {
		t.Helper()
		if got := m.ExpiresAt.Sub(m.Timestamp); got > want || got < want-300*time.Second {
			t.Errorf("%s has %v left, want %v", m.Body, got, want)
		}
	}
	left(home.receive("plain", "g")[0], limits.RetentionDefault) // it counts from the relocation
	home.wantBodies("rich", "")
	home.manage("POST", "/v1/clock/advance", `{"seconds":601,"waitSeconds":0}`)
	if other := home.receive("rich", "g", wire.HeaderDeployment, "dpl_2"); len(other) > 0 {
		t.Errorf("another deployment received %+v", other)
	}
	rich := home.receive("rich", "g", wire.HeaderDeployment, "dpl_1")
	if len(rich) != 1 || rich[0].ContentType != "text/x-rich" || len(rich[0].Headers) != 1 || rich[0].Headers["x-tenant"] != "acme" {
		t.Fatalf("%+v", rich)
	}
	left(rich[0], 4000*time.Second)
	away.manage("GET", outbox+"/messages", "").want(200, `"messages":[]`)
	away.await("an empty quota", func(n wire.Neighbour) bool { return n.DeferredBytes == 0 })
}

func TestLargeMessages(t *testing.T) {
	if testing.Short() {
		t.Skip("moves 14 MB")
	}
	t.Parallel()
	home, away := pair(t, nil)
	home.manage("PUT", "/v1/topics/small", `{"messageBytesMax":1000}`)
	large := strings.Repeat("0123456789abcde", 90_000)
	publish := func(status int) {
		away.send("", "t", large).want(status, "")
		away.do("", "POST", "/regions/iad1/api/v3/topic/t", io.MultiReader(strings.NewReader(large))).want(status, "") // chunked
		away.batch("t", "", large, "", "small", "", large, "", large).want(200, map[int]string{201: "sent", 202: "deferred"}[status])
	}
	publish(201)
	home.stop()
	publish(202)
	away.send("", "small", large).want(202, deferred)
	home.start()
	away.awaitRelocation(1)
	got := home.receive("t", "g")
	if len(got) != 12 {
		t.Fatalf("%d messages, want 12", len(got))
	}
	for i, m := range got {
		if want := map[bool]string{true: "small", false: large}[i%6 == 3]; string(m.Body) != want {
			t.Errorf("message %d has %d bytes, want %d", i, len(m.Body), len(want))
		}
	}
}

// losingProxy returns the URL of a proxy that loses the next responses to publishes, each after a call of stored.
func losingProxy(home *site, lose *atomic.Int32, stored func(home *site)) string {
	target, _ := url.Parse(home.url())
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = home.client.Transport
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && lose.Add(-1) >= 0 {
			proxy.ServeHTTP(httptest.NewRecorder(), r)
			stored(home)
			panic(http.ErrAbortHandler)
		}
		proxy.ServeHTTP(w, r)
	}))
	home.t.Cleanup(server.Close)
	return server.URL
}

// losingResponses returns regions that are connected by a losingProxy.
func losingResponses(t *testing.T, lose *atomic.Int32, stored func(home *site)) (home, away *site) {
	return pair(t, func(home, away *site) {
		away.cfg.Failover.URLs = []string{"iad1=" + losingProxy(home, lose, stored)}
	})
}

func TestRetryDoesNotUndoAPurge(t *testing.T) {
	for method, path := range map[string]string{"POST": "/v1/topics/t/purge", "DELETE": "/v1/topics/t"} {
		t.Run(method, func(t *testing.T) {
			t.Parallel()
			var lose atomic.Int32
			home, away := losingResponses(t, &lose, func(home *site) { home.manage(method, path, "") })
			defer away.stop()
			const keyed = "vqs-idempotency-key: k\n"
			lose.Store(2) // a forward and a relocation
			away.batch("t", "", "a", keyed, "b").want(200, "deferred")
			away.awaitRelocation(0)
			home.wantBodies("t", "")

			home.stop()
			away.batch("t", keyed, "the key is free again").want(200, "deferred")
			home.start()
			away.awaitRelocation(0)
			home.wantBodies("t", "the key is free again")
		})
	}
}

// The home stores a request and its response is lost: once for a forward, which is then deferred too, and once for a relocation.
func TestLostResponsesDoNotDuplicate(t *testing.T) {
	t.Parallel()
	var lose atomic.Int32
	home, away := losingResponses(t, &lose, func(*site) {})
	defer away.stop()
	lose.Store(2)
	away.batch("t", "", "a", "vqs-delay-seconds: x\n", "bad", "", "b").want(200, "deferred")
	away.awaitRelocation(0)
	if lose.Load() >= 0 {
		t.Error("the relocation was not repeated")
	}
	home.wantBodies("t", "a b")

	// A strict message cannot be deferred, and its publisher must not be told that nothing happened.
	away.awaitState(wire.NeighbourUp)
	lose.Store(1)
	away.send("", "t", "c", wire.HeaderResidency, "strict").want(500, "outcome_unknown")
	home.wantBodies("t", "c")
}

// A former leader's last receive can be applied after the new leader has begun its pass.
func TestLeasesOfAFormerLeaderDoNotReorder(t *testing.T) {
	t.Parallel()
	home, away := pair(t, nil)
	home.stop()
	away.awaitState(wire.NeighbourDown)
	away.batch("t", "", "a", "", "b").want(200, "deferred")
	receive := proto.Receive{Topic: limits.OutboxPrefix + "iad1", Group: region.Group, Max: 1, Visibility: time.Hour, Existing: true}
	harness.Until(t, time.Minute, "the pass to begin", func() error {
		if reply, err := away.node.Raft.Propose(t.Context(), raft.Proposal{Command: receive.AppendTo(nil)}); len(reply.Deliveries) == 0 {
			return fmt.Errorf("%v, %w", reply.Code, err)
		}
		return nil
	})
	home.start()
	away.awaitRelocation(0)
	home.wantBodies("t", "a b")
}

func TestRightsAreThoseOfTheHome(t *testing.T) {
	t.Parallel()
	home, away := pair(t, func(home, away *site) {
		home.setTokens("shop=publish:orders*", "leaked=publish", "reader=receive", "cle1=region")
		away.setTokens("stranger=publish,receive")
		away.cfg.Failover.TokenFiles = []string{"iad1=" + file(t, secretOf("cle1")+"\n")}
	})
	check := func(accepted int) {
		t.Helper()
		away.send("shop", "orders", "ok").want(accepted, "")
		away.send("shop", "bills", "no").want(403, "forbidden")
		away.send("shop", "orders", "no", wire.HeaderHoldGroup, "g").want(403, "a hold needs")
		for _, token := range []string{"", "stranger", "reader", "cle1"} {
			away.send(token, "orders", "no").want(401, "unauthorized")
		}
		// The headers of requests between regions give a publisher nothing.
		away.send("shop", "orders", "ok", forward.HeaderRelocation, "true", forward.HeaderCaller, "-").want(accepted, "")
		away.do("shop", "POST", "/api/v3/topic/orders", nil).want(401, "")
	}
	check(201)
	home.send("leaked", "orders", "no", forward.HeaderCaller, "-").want(401, "")
	home.do("leaked", "GET", "/v1/regions/iad1/policy", nil).want(403, "")
	if policy := home.do("cle1", "GET", "/v1/regions/iad1/policy", nil).want(200, "shop"); bytes.Contains(policy.body, []byte("root")) {
		t.Errorf("the policy has a token that cannot publish: %s", policy.body)
	}

	home.stop()
	check(202)
	away.send("leaked", "orders", "revoked meanwhile").want(202, deferred)
	away.do("stranger", "GET", outbox+"/messages", nil).want(403, "admin")
	home.setTokens("shop=publish:orders*", "cle1=region")
	home.start()
	away.awaitRelocation(1)
	home.wantBodies("orders", "ok ok ok ok")
	away.manage("GET", parked, "").want(200, "forbidden: the publisher's token is not valid in region iad1")

	// A home that rejects the neighbour is running, and the copy of its policy may be out of date.
	home.stop()
	home.setTokens("shop=publish:orders*")
	home.start()
	away.awaitState(wire.NeighbourRejecting)
	away.send("shop", "orders", "no").want(429, "region_unavailable")
}

func TestOpenHomeDoesNotOpenTheNeighbour(t *testing.T) {
	t.Parallel()
	_, away := pair(t, func(_, away *site) { away.setTokens("app=publish") })
	away.send("", "t", "no").want(401, "")
	away.send("app", "t", "ok").want(201, "")
}

func TestOutboxNamesAreReservedOnlyWithNeighbours(t *testing.T) {
	t.Parallel()
	alone, neighbour := newSite(t, "cle1"), newSite(t, "cle1")
	neighbour.cfg.Failover.URLs = []string{"iad1=http://" + harness.FreeAddr(t)}
	for _, s := range []*site{alone, neighbour} {
		s.cfg.Valkey.Addr, s.cfg.Insecure = harness.FreeAddr(t), true // the port needs no login
		s.setTokens("reader=receive")
	}
	startAll(alone, neighbour)
	alone.do("reader", "GET", outbox+"/messages", nil).want(404, "topic_not_found")
	neighbour.do("reader", "GET", outbox+"/messages", nil).want(403, "admin")
	for s, want := range map[*site]string{alone: ":0", neighbour: "-NOPERM"} {
		conn, err := net.Dial("tcp", s.cfg.Valkey.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "XLEN %s\r\n", limits.OutboxPrefix+"iad1")
		if reply, err := bufio.NewReader(conn).ReadString('\n'); !strings.HasPrefix(reply, want) {
			t.Errorf("XLEN: %q, %v; want %s", reply, err, want)
		}
	}
}

func TestClientCertificatesOfTheHome(t *testing.T) {
	t.Parallel()
	c := harness.NewCertificates(t, t.TempDir())
	home, away := pair(t, func(home, away *site) {
		home.cfg.Security.Files = certs.Files{Cert: c.ServerCert, Key: c.ServerKey, ClientCA: c.CA}
		away.cfg.Security.Files = certs.Files{Cert: c.ServerCert, Key: c.ServerKey, ClientCA: c.CA, ClientsOptional: true}
		home.cfg.Failover.URLs = nil
		away.cfg.Failover = region.Config{URLs: []string{"iad1=" + home.url()}, CAFiles: []string{"iad1=" + c.CA}, CertFile: c.ClientCert, KeyFile: c.ClientKey}
		away.client.Transport = &http.Transport{DisableKeepAlives: true, TLSClientConfig: c.Client}
	})
	away.send("", "t", "ok").want(201, "")
	home.stop()
	away.send("", "t", "ok").want(202, "")
	without := c.Client.Clone()
	without.Certificates = nil
	away.client.Transport = &http.Transport{DisableKeepAlives: true, TLSClientConfig: without}
	away.send("", "t", "no").want(403, "client certificate")
}

func TestStrictResidency(t *testing.T) {
	t.Parallel()
	home, away := pair(t, nil)
	home.awaitState(wire.NeighbourUp)
	if r := decode[wire.Residency](home.manage("PUT", "/v1/topics/private/residency", `{"residency":"strict"}`)); r.Residency != "strict" || r.Unconfirmed != nil {
		t.Errorf("%+v", r)
	}
	home.manage("GET", "/v1/topics/public/residency", "").want(200, "failover")
	home.do("", "PUT", "/v1/topics/t/residency", strings.NewReader(`{"residency":"eu"}`)).want(400, "invalid_body")
	away.send("", "private", "forwarded").want(201, "")
	home.stop()
	away.awaitState(wire.NeighbourDown)
	away.send("", "private", "no").want(429, "the topic has strict residency")
	away.send("", "public", "no", wire.HeaderResidency, "strict").want(429, "the request has strict residency")
	away.send("", "public", "no", wire.HeaderResidency, "Strict").want(400, "invalid_header")
	away.batch("public", "tercet-residency: strict\n", "no", "", "ok").want(200, `"region_unavailable"`).want(200, `"deferred"`)
	away.batch("public", "tercet-residency: failover\ntercet-residency: strict\n", "no").want(200, `"region_unavailable"`)

	home.cfg.Failover.Residency = wire.ResidencyStrict
	home.start()
	away.await("the new policy", func(n wire.Neighbour) bool { return n.Residency == wire.ResidencyStrict && n.Deferred == 0 })
	home.wantBodies("public", "ok")
	home.stop()
	away.awaitState(wire.NeighbourDown)
	away.send("", "public", "no").want(429, "the cluster has strict residency")
}

func TestNothingIsDeferredWithoutThePolicy(t *testing.T) {
	t.Parallel()
	away := newSite(t, "cle1")
	away.cfg.Failover.URLs = []string{"iad1=http://" + harness.FreeAddr(t)}
	away.start()
	away.send("", "t", "no").want(429, "has not yet fetched")
}

func TestQuotaAndDeadLetters(t *testing.T) {
	t.Parallel()
	home, away := pair(t, func(_, away *site) { away.cfg.Failover.Quota = 50_000 })
	home.manage("PUT", "/v1/topics/small", `{"messageBytesMax":100}`)
	home.manage("PUT", "/v1/topics/shallow", `{"depthMax":2}`)
	home.stop()
	away.awaitState(wire.NeighbourDown)
	body := strings.Repeat("x", 20_000)
	away.send("", "small", body).want(202, deferred)
	away.send("", "small", "fits").want(202, deferred)
	away.batch("shallow", "", "s1", "", "s2", "", "s3").want(200, "deferred")
	away.send("", "other", body, wire.HeaderRetention, "3600").want(202, deferred)
	away.send("", "other", body).want(429, "deferred_quota_exceeded")
	away.batch("other", "", body).want(429, "deferred_quota_exceeded")

	// A new leader counts what is stored, and expiry frees it.
	away.stop()
	away.start()
	away.awaitState(wire.NeighbourDown)
	away.await("the count", func(n wire.Neighbour) bool { return n.DeferredBytes > 40_000 })
	away.send("", "other", body).want(429, "deferred_quota_exceeded")
	away.manage("POST", "/v1/clock/advance", `{"seconds":3601,"waitSeconds":0}`)
	away.await("the expiry", func(n wire.Neighbour) bool { return n.DeferredBytes < 30_000 })
	away.send("", "other", "behind the full topic").want(202, deferred)

	home.start()
	away.await("the full topic", func(n wire.Neighbour) bool {
		return n.Deferred == 1 && n.Parked == 1 && strings.Contains(n.RelocationError, "topic_full")
	})
	home.wantBodies("other", "behind the full topic")
	home.wantBodies("small", "fits")
	away.manage("GET", parked+"?body=false", "").want(200, "message_too_large").want(200, "small")
	home.manage("PATCH", "/v1/topics/shallow", `{"depthMax":0}`)
	home.manage("PATCH", "/v1/topics/small", `{"messageBytesMax":0}`)

	// A redriven message waits like any other, through an outage and a new leader.
	home.stop()
	away.manage("POST", parked+"/redrive", `{"all":true}`)
	away.stop()
	startAll(home, away)
	away.awaitRelocation(0)
	home.wantBodies("shallow", "s1 s2 s3")
	home.wantBodies("small", body)
}

func TestFailedPublishStopsCounting(t *testing.T) {
	t.Parallel()
	home, away := pair(t, nil)
	home.stop()
	away.awaitState(wire.NeighbourDown)
	away.send("", "t", "stored").want(202, deferred)

	// A large message counts from the start of its upload, and this one ends halfway.
	const size = 8 << 20
	conn, err := net.Dial("tcp", away.cfg.HTTP)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "POST /regions/iad1/api/v3/topic/t HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n", size)
	conn.Write(make([]byte, size/2))
	conn.(*net.TCPConn).CloseWrite()
	if response, err := io.ReadAll(conn); !bytes.Contains(response, []byte("shorter than its Content-Length")) {
		t.Fatalf("%s, %v", response, err)
	}
	away.await("the count of one message", func(n wire.Neighbour) bool { return n.DeferredBytes > 0 && n.DeferredBytes < size })
}

func TestConfig(t *testing.T) {
	one := []string{"cle1=https://a.example.com"}
	for want, c := range map[string]region.Config{
		"want REGION=URL":           {URLs: []string{"cle1=https://a", "https://b"}},
		"two to five letters":       {URLs: []string{"Cleveland=https://a"}},
		"own --region":              {URLs: []string{"iad1=https://a"}},
		"want an http or https URL": {URLs: []string{"cle1=a.example.com:7300"}},
		"clear text":                {URLs: []string{"cle1=http://a.example.com"}},
		"xxxxx":                     {URLs: []string{"cle1=https://user:secret@a"}},
		"want REGION=FILE":          {URLs: one, TokenFiles: []string{"secret"}},
		"not a region":              {URLs: one, CAFiles: []string{"fra1=ca.pem"}},
		"listed twice":              {URLs: one, TokenFiles: []string{"cle1=a", "cle1=b"}},
		"set together":              {URLs: one, CertFile: "cert.pem"},
		"failover or strict":        {Residency: "eu"},
		"--neighbour-token-file":    {URLs: one, TokenFiles: []string{"cle1=" + file(t, "")}},
	} {
		if _, err := c.Load("iad1", false); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%+v: %v, want %q", c, err, want)
		}
	}
	c := region.Config{URLs: []string{"cle1 = http://[::1]:1/", "fra1=https://f", "cle1=http://localhost:2"}}
	if r, err := c.Load("iad1", false); err != nil || len(r) != 2 || fmt.Sprint(r[0].URLs) != "[http://[::1]:1 http://localhost:2]" {
		t.Errorf("%+v, %v", r, err)
	}
}
