//go:build !portable

package httpconn

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestShutdownServesTheQueue fills a listener's queue before anybody accepts, and stops the server: who was let in is
// answered, who comes later is refused.
func TestShutdownServesTheQueue(t *testing.T) {
	s := New(testConfig(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) }))
	var config net.ListenConfig
	inner, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	const clients = 20
	var conns []net.Conn
	for range clients {
		conn, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "POST /api/v3/topic/t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx")
		conns = append(conns, conn)
	}
	l, err := s.listen(inner)
	if err != nil {
		t.Fatal(err)
	}
	l.refuse()
	if conn, err := net.Dial("tcp", inner.Addr().String()); err == nil {
		conn.Close()
		t.Error("a connection is let in after the refusal began")
	}
	served, stopped := make(chan error, 1), make(chan error, 1)
	go func() { stopped <- s.Shutdown(t.Context()) }()
	go l.run()
	go func() { served <- s.HTTP.Serve(l) }()
	for i, conn := range conns {
		if res, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || res.StatusCode != 201 {
			t.Errorf("client %d of the queue: %v, %v", i, res, err)
		}
	}
	if err := <-stopped; err != nil {
		t.Error(err)
	}
	if err := <-served; !errors.Is(err, http.ErrServerClosed) {
		t.Errorf("Serve returns %v", err)
	}
}

// TestShutdownFinishesHandshakes stops the server while a client is connected but the listener's side of the handshake is
// not complete. TCP_DEFER_ACCEPT holds it in that state until the client sends data.
func TestShutdownFinishesHandshakes(t *testing.T) {
	listen := func() net.Listener {
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		return l
	}
	var err error
	control(listen(), func(fd int) { err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX, 1) })
	if err != nil {
		t.Skipf("this kernel does not allow SO_BINDTOIFINDEX: %v", err)
	}
	inner := listen()
	control(inner, func(fd int) { err = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, 60) })
	if err != nil {
		t.Fatal(err)
	}
	config := testConfig(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) })
	config.HandshakeGrace = time.Hour
	s := New(config)
	served, stopped := make(chan error, 1), make(chan error, 1)
	go func() { served <- s.Serve(inner) }()
	dial := func() (net.Conn, error) {
		return new(net.Dialer).DialContext(t.Context(), "tcp", inner.Addr().String())
	}
	publish := func(conn net.Conn) {
		t.Helper()
		defer conn.Close()
		fmt.Fprintf(conn, "POST /api/v3/topic/t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx")
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusCreated {
			t.Fatalf("status %d", res.StatusCode)
		}
	}
	var conns [2]net.Conn
	for i := range conns {
		if conns[i], err = dial(); err != nil {
			t.Fatal(err)
		}
	}
	publish(conns[0]) // Serve has begun

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() { stopped <- s.Shutdown(ctx) }()
	patience, end := context.WithTimeout(ctx, time.Minute)
	defer end()
	poll(patience, func() bool {
		var conn net.Conn
		if conn, err = dial(); err == nil {
			conn.Close()
		}
		return err != nil
	})
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("dial during the shutdown: %v, want a refusal", err)
	}
	publish(conns[1])
	cancel()
	<-stopped // may report the cancellation
	if err := <-served; err != nil {
		t.Errorf("Serve returns %v", err)
	}
}
