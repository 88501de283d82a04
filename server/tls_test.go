package server

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/server/servertest"
)

// TestTLS: the protocol behind TLS, its refusals of ambiguous heads included, and what plain HTTP is told there.
func TestTLS(t *testing.T) {
	// The certificate of the standard library's test server, for 127.0.0.1.
	donor := httptest.NewUnstartedServer(nil)
	donor.StartTLS()
	certificate, client := donor.TLS.Certificates[0], donor.Client()
	donor.Close()
	_, base := start(t, Options{Backend: &fakeBackend{}, TLS: &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"http/1.1"}}})
	host := strings.TrimPrefix(base, "http://")
	defer client.CloseIdleConnections()
	for range 3 {
		res, err := client.Post("https://"+host+"/api/v3/topic/t", "text/plain", strings.NewReader("x"))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusCreated || res.ProtoMajor != 1 {
			t.Errorf("answered %s over %s", res.Status, res.Proto)
		}
	}
	conn, err := tls.Dial("tcp", host, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprintf(conn, "POST /api/v3/topic/t HTTP/1.1\r\nHost: %s\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", host)
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil || res.StatusCode != 400 {
		t.Errorf("an ambiguous head behind TLS: %v, %v", res, err)
	}
	for _, method := range []string{"GET", "POST", "DELETE", "PATCH", "PUT", "HEAD"} {
		plain, err := net.Dial("tcp", host)
		if err != nil {
			t.Fatal(err)
		}
		plain.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(plain, "%s /livez HTTP/1.1\r\nHost: %s\r\n\r\n", method, host)
		got, err := io.ReadAll(plain)
		if err != nil || !strings.HasPrefix(string(got), "HTTP/1.1 400 ") || !strings.Contains(string(got), "https://") {
			t.Errorf("plain %s is told %q, %v", method, got, err)
		}
		plain.Close()
	}
}

// TestHTTP2 floods a node that speaks HTTP/2. When the clients have gone, nothing of theirs is left.
func TestHTTP2(t *testing.T) {
	donor := httptest.NewUnstartedServer(nil)
	donor.StartTLS()
	certificate, roots := donor.TLS.Certificates[0], donor.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
	donor.Close()
	s, base := start(t, Options{Backend: newNode(t), TLS: &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"h2", "http/1.1"}}})
	servertest.HTTP2(t, servertest.Target{URL: strings.Replace(base, "http:", "https:", 1), TLS: &tls.Config{RootCAs: roots}})
	waitFor(t, func() bool {
		l := &s.env.Load
		return l.Requests.Load() == 0 && l.Waits.Load() == 0 && l.Bytes.Load() == 0 && s.conns.Open() == 0
	})
}

// TestSlowBodies: over HTTP/2, too, a body takes as long as the minimum rate allows, and not as long as an answer may.
//
//tier:slow
func TestSlowBodies(t *testing.T) {
	t.Parallel()
	s, err := New(Options{Backend: &fakeBackend{}, H2C: true, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	s.conns.HTTP.WriteTimeout = 6 * time.Second // the first bytes come within it on any machine
	listeners, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve(listeners[0]) }()
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer func() {
		transport.CloseIdleConnections()
		if err := s.Shutdown(context.Background()); err != nil {
			t.Errorf("shutdown: %v", err)
		}
		<-served
	}()
	var clients sync.WaitGroup
	defer clients.Wait()
	for _, n := range []int{4 << 10, 2 << 20} {
		body, sender := io.Pipe()
		clients.Go(func() {
			tick := time.NewTicker(s.conns.HTTP.WriteTimeout / 8)
			defer tick.Stop()
			_, _ = sender.Write(make([]byte, n))
			for begun := time.Now(); time.Since(begun) <= s.conns.HTTP.WriteTimeout; <-tick.C { // until an answer would be too late
				_, _ = sender.Write([]byte("x"))
			}
			sender.Close()
		})
		clients.Go(func() {
			res, err := (&http.Client{Transport: transport}).Post("http://"+listeners[0].Addr().String()+"/api/v3/topic/t", "text/plain", body)
			if err != nil {
				t.Errorf("%d bytes: %v", n, err)
				return
			}
			res.Body.Close()
			if res.StatusCode != http.StatusCreated || res.ProtoMajor != 2 {
				t.Errorf("%d bytes: answered %s over %s", n, res.Status, res.Proto)
			}
		})
	}
}
