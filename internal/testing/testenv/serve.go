package testenv

import (
	"net"
	"testing"
)

// Serve runs serve on a new loopback listener and returns its address. When the test ends it waits for serve to return
// and fails if that reports an error. Stop the server in a deferred call or in a clean-up registered after this call.
func Serve(tb testing.TB, serve func(net.Listener) error) (addr string) {
	tb.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- serve(l) }()
	tb.Cleanup(func() {
		if err := <-served; err != nil {
			tb.Errorf("serve: %v", err)
		}
	})
	return l.Addr().String()
}
