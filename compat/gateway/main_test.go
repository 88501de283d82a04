package gateway

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/server"
)

func TestMain(m *testing.M) {
	// The client refreshes its view of a cluster at most once a second, and sleeps through Close.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/valkey-io/valkey-go.(*call).DelayDo.func1"))
}

// open opens a gateway on the target with an HTTP server in front of it.
func open(t *testing.T, o Options) *api {
	t.Helper()
	return openServer(t, o, server.Options{}, contact.Options{})
}

func openContact(t *testing.T, o Options, form contact.Options) *api {
	t.Helper()
	return openServer(t, o, server.Options{}, form)
}

func openServer(t *testing.T, o Options, front server.Options, form contact.Options) *api {
	t.Helper()
	o.Logger = hclog.New(&hclog.LoggerOptions{Output: testWriter{t}, Level: hclog.Info})
	// Machines stand still for seconds.
	o.Target.timeout = cmp.Or(o.Target.timeout, time.Minute)
	front.Limits.RequestTimeout = cmp.Or(front.Limits.RequestTimeout, time.Minute)
	g, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	front.Backend, front.Contact = g, g.Contact(form)
	s, err := server.New(front)
	if err != nil {
		t.Fatal(err)
	}
	h := httptest.NewServer(s)
	a := &api{t: t, g: g, s: s, url: h.URL, client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}}
	t.Cleanup(func() {
		s.Drain()
		g.Close()
		h.Close()
		s.Close()
		a.client.CloseIdleConnections()
	})
	return a
}

type testWriter struct{ t *testing.T }

func (w testWriter) Write(b []byte) (int, error) {
	w.t.Log(strings.TrimRight(string(b), "\n"))
	return len(b), nil
}

// api calls the queue protocol.
type api struct {
	t      *testing.T
	g      *Gateway
	s      *server.Server
	url    string
	client *http.Client
}

// answer is an HTTP answer.
type answer struct {
	status int
	head   http.Header
	body   string
}

func (a *api) try(ctx context.Context, method, path, body string, headers ...string) (answer, error) {
	req, err := http.NewRequestWithContext(ctx, method, a.url+path, bytes.NewReader([]byte(body)))
	if err != nil {
		return answer{}, err
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := a.client.Do(req)
	if err != nil {
		return answer{}, err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	return answer{res.StatusCode, res.Header, string(b)}, err
}

func (a *api) call(method, path, body string, headers ...string) answer {
	a.t.Helper()
	r, err := a.try(a.t.Context(), method, path, body, headers...)
	if err != nil {
		a.t.Fatal(err)
	}
	return r
}
