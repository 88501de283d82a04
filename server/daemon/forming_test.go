package daemon

import (
	"bufio"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

// A node that has not started answers: it lives, is not ready, and has done nothing. Then the same listeners serve on.
func TestForming(t *testing.T) {
	listeners, err := server.Listen(t.Context(), ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer CloseAll(listeners)
	stop := serveForming(listeners, nil, new(atomic.Pointer[string]), formingPatience, hclog.NewNullLogger())
	defer stop()
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	get := func(method, url string) (int, string) {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set(wire.HeaderRequestID, "mine")
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if id := resp.Header.Get(wire.HeaderRequestID); resp.StatusCode == http.StatusTooManyRequests && id != "mine" {
			t.Errorf("the refusal has the request ID %q", id)
		}
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(body)
	}
	for _, l := range listeners {
		base := "http://" + l.Addr().String()
		if code, body := get(http.MethodGet, base+"/livez"); code != 200 || body != "ok\n" {
			t.Errorf("/livez: %d %q", code, body)
		}
		if code, _ := get(http.MethodGet, base+"/readyz"); code != 503 {
			t.Errorf("/readyz: %d", code)
		}
		code, body := get(http.MethodPost, base+"/api/v3/topic/orders")
		var e wire.Error
		if err := json.Unmarshal([]byte(body), &e); err != nil || code != 429 || e.Code != "no_leader" || e.Outcome != "none" || e.RequestID != "mine" {
			t.Errorf("send: %d %q, %v", code, body, err)
		}
	}
	stop()
	next := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "started") })}
	for _, l := range listeners {
		go func() { _ = next.Serve(l) }()
		if code, body := get(http.MethodGet, "http://"+l.Addr().String()+"/readyz"); code != 200 || body != "started" {
			t.Errorf("after the start: %d %q", code, body)
		}
	}
	_ = next.Close()
}

// handoverListener closes handedOver when its deadline is cleared, which is when forming has stopped accepting.
type handoverListener struct {
	*net.TCPListener
	handedOver chan struct{}
}

func (l handoverListener) SetDeadline(t time.Time) error {
	if t.IsZero() {
		defer close(l.handedOver)
	}
	return l.TCPListener.SetDeadline(t)
}

// A connection that was accepted just before the node finished starting gets a response.
func TestFormingServesAcceptedConnections(t *testing.T) {
	listeners, err := server.Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer CloseAll(listeners)
	l := handoverListener{listeners[0].(*net.TCPListener), make(chan struct{})}
	stop := serveForming([]net.Listener{l}, nil, new(atomic.Pointer[string]), time.Hour, hclog.NewNullLogger())
	defer stop()
	var conns [2]net.Conn
	for i := range conns {
		if conns[i], err = new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String()); err != nil {
			t.Fatal(err)
		}
		defer conns[i].Close()
	}
	publish := func(conn net.Conn) {
		t.Helper()
		if _, err := io.WriteString(conn, "POST /api/v3/topic/orders HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx"); err != nil {
			t.Fatal(err)
		}
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusTooManyRequests {
			t.Errorf("status %d", resp.StatusCode)
		}
	}
	publish(conns[1]) // connections are accepted in order, so the first has been too
	go stop()
	<-l.handedOver
	publish(conns[0])
}
