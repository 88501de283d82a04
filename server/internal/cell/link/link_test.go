package link

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
)

func identity(t *testing.T, seed byte) *Identity {
	id, err := NewIdentity(bytes.Repeat([]byte{seed}, 32))
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// listen serves handle as id. Only member's key is known.
func listen(t *testing.T, id *Identity, member Key, handle Handler) (address string, stop func()) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			running.Go(func() {
				_, _ = io.ReadFull(conn, make([]byte, len(Preamble)))
				id.Serve(ctx, conn, func(k Key) (Handler, bool) { return handle, k == member })
			})
		}
	})
	stop = func() { cancel(); _ = l.Close(); running.Wait() }
	t.Cleanup(stop)
	return l.Addr().String(), stop
}

func dial(t *testing.T, id *Identity, address string, want Key) *Client {
	c, err := id.Dial(t.Context(), address, want)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func echo(_ context.Context, r Request) []byte { return r.Body }

func TestConcurrentCalls(t *testing.T) {
	server, caller := identity(t, 1), identity(t, 2)
	address, _ := listen(t, server, caller.Key, echo)
	c := dial(t, caller, address, server.Key)
	var calls sync.WaitGroup
	for i := range 200 {
		calls.Go(func() {
			head, rest := fmt.Append(nil, i), bytes.Repeat([]byte{byte(i)}, i*i*5)
			if got, err := c.Call(t.Context(), nil, FirstMethod, head, rest); err != nil || !bytes.Equal(got, append(head, rest...)) {
				t.Errorf("call %d: %d bytes, %v", i, len(got), err)
			}
		})
	}
	calls.Wait()
}

func TestKeys(t *testing.T) {
	server, member, stranger := identity(t, 1), identity(t, 2), identity(t, 3)
	address, _ := listen(t, server, member.Key, echo)
	if _, err := member.Dial(t.Context(), address, stranger.Key); !errors.Is(err, ErrWrongKey) {
		t.Errorf("another server key: %v", err)
	}
	c := dial(t, stranger, address, server.Key)
	if got, err := c.Call(t.Context(), nil, FirstMethod, []byte("x")); err != nil || string(got) != "x" {
		t.Errorf("a stranger's first request: %q, %v", got, err)
	}
	if _, err := c.Call(t.Context(), nil, FirstMethod); err == nil {
		t.Error("a stranger's second request was served")
	}
	if _, err := dial(t, stranger, address, server.Key).Call(t.Context(), nil, FirstMethod, make([]byte, strangerBodyMax+1)); err == nil {
		t.Error("a stranger's large request was served")
	}
}

func TestEnding(t *testing.T) {
	server, caller := identity(t, 1), identity(t, 2)
	started, cancelled := make(chan struct{}, 1), make(chan struct{}, 2)
	address, stopServer := listen(t, server, caller.Key, func(ctx context.Context, r Request) []byte {
		started <- struct{}{}
		select {
		case <-r.Stop:
			return []byte("stopped")
		case <-ctx.Done():
			cancelled <- struct{}{}
			return nil
		}
	})
	c := dial(t, caller, address, server.Key)
	call := func(ctx context.Context, stop <-chan struct{}, end func()) ([]byte, error) {
		go func() { <-started; end() }()
		return c.Call(ctx, stop, FirstMethod)
	}
	stop := make(chan struct{})
	if got, err := call(t.Context(), stop, func() { close(stop) }); string(got) != "stopped" || err != nil {
		t.Errorf("stopped: %q, %v", got, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	if _, err := call(ctx, nil, cancel); err != nil && !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
	<-cancelled
	if _, err := call(t.Context(), nil, stopServer); err == nil || errors.Is(err, ErrNotSent) {
		t.Errorf("a request whose connection was lost: %v", err)
	}
	if _, err := c.Call(t.Context(), nil, FirstMethod); !errors.Is(err, ErrNotSent) {
		t.Errorf("a request after that: %v", err)
	}
}

func FuzzReadFrame(f *testing.F) {
	f.Add([]byte("\x01\x00\x00\x00\x08\x07\x00\x00\x00\x00\x00\x00\x00x"))
	f.Add([]byte("\xff\xff\xff\xff\x08\x07\x00\x00\x00\x00\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, in []byte) {
		kind, number, body, err := readFrame(bufio.NewReader(bytes.NewReader(in)), strangerBodyMax)
		if err != nil {
			return
		}
		w := newWire(nil, 0)
		w.send(kind, number, body)
		if !bytes.HasPrefix(in, w.out) {
			t.Errorf("read %x from %x", w.out, in)
		}
	})
}
