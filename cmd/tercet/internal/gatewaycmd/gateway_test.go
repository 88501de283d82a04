package gatewaycmd

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server"
)

// alive is a backend of which nothing else is known.
type alive struct{ server.Backend }

func (alive) Live() error { return nil }

// TestStopServing: a client whose connection is idle when a gateway stops learns from an answer to go elsewhere, and not from a
// request that fails.
func TestStopServing(t *testing.T) {
	srv, err := server.New(server.Options{Backend: alive{}})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	answers := bufio.NewReader(conn)
	closes := func() bool {
		t.Helper()
		if _, err := io.WriteString(conn, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		res, err := http.ReadResponse(answers, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if _, err := io.Copy(io.Discard, res.Body); err != nil {
			t.Fatal(err)
		}
		return res.Close
	}
	if closes() {
		t.Error("the first answer ends the connection")
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		stopServing(hclog.NewNullLogger(), srv, 2*time.Minute)
	}()
	clitest.Await(t, "the stop to begin", srv.Draining)
	if !closes() {
		t.Error("the answer while it stops leaves the connection open")
	}
	<-stopped
	if err := <-served; err != nil {
		t.Error(err)
	}
}
