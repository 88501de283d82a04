package probe

import (
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testcert"
)

func TestIdentify(t *testing.T) {
	ours, theirs := testcert.New(t, t.TempDir()), testcert.New(t, t.TempDir())
	expired := func(ca *testcert.Authority) *testcert.Pair {
		c := testcert.Template("127.0.0.1")
		c.NotAfter = time.Now().Add(-time.Second)
		return new(ca.Sign("expired", c))
	}
	own, foreign := new(ours.Issue("own", "127.0.0.1")), new(theirs.Issue("foreign", "127.0.0.1"))
	const noToken, starting = `{"code":"unauthorized"}`, `{"code":"no_leader"}`
	for _, c := range []struct {
		cert   *testcert.Pair
		status int
		body   string
		kind   Kind
		what   string
	}{
		{own, 401, noToken, Member, "a node of this cluster"},
		{own, 200, `{"clusterId":"c"}`, Member, "a node of this cluster"},
		{expired(ours), 401, noToken, Member, "a node of this cluster"},
		{own, 503, starting, Trusted, "a Tercet node with this cluster's certificate"},
		{own, 302, "", Trusted, "an HTTP server with this cluster's certificate"},
		{foreign, 401, noToken, Stranger, `a Tercet node with a certificate from another CA ("CN=`},
		{expired(theirs), 401, noToken, Stranger, "a Tercet node with a certificate from another CA"},
		{new(ours.Issue("moved", "q9")), 401, noToken, Stranger, `a Tercet node with a certificate for another host (["q9"])`},
		{nil, 200, `{"clusterId":"c"}`, Stranger, "a Tercet node without TLS"},
		{nil, 404, "<html>", Stranger, "an HTTP server without TLS"},
	} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/cluster" {
				t.Errorf("the probe has requested %s", r.URL)
			}
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(c.status)
			io.WriteString(w, c.body)
		}))
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		if c.cert == nil {
			server.Start()
		} else {
			server.TLS = &tls.Config{Certificates: []tls.Certificate{c.cert.TLS}}
			server.StartTLS()
		}
		kind, what := identify(t.Context(), server.Listener.Addr().String(), string(ours.CertPEM))
		if kind != c.kind || !strings.HasPrefix(what, c.what) {
			t.Errorf("got %d, %q; want %d, %q", kind, what, c.kind, c.what)
		}
		server.Close()
	}
}

func TestPortWithoutAServer(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		if conn, err := l.Accept(); err == nil {
			conn.Close()
		}
	}()
	if kind, what := identify(t.Context(), l.Addr().String(), ""); kind != Stranger || !strings.Contains(what, "accepts connections") {
		t.Errorf("an open port gives %d, %q", kind, what)
	}
	l.Close()
	if _, what := identify(t.Context(), l.Addr().String(), ""); what != "" {
		t.Errorf("a closed port gives %q", what)
	}
}
