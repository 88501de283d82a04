package descriptors

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
)

func TestSharesLeaveTheReserve(t *testing.T) {
	for l := Limit(64); l < 1<<30; l += l / 7 {
		if l.Port() < 1 || l.Port() >= l.Incoming() || l.Outgoing() < 1 || l.Incoming()+l.Outgoing()+l.Reserve() > int(l) {
			t.Errorf("limit %d: %d incoming, %d per port, %d outgoing", l, l.Incoming(), l.Port(), l.Outgoing())
		}
	}
	if Recommended.Incoming() < 2*PortMax || Recommended.Tables() != tablesMax {
		t.Error("the recommended limit reduces a share")
	}
}

func TestDialWaitsForAClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := make(share, 1)
		pipe := func() (net.Conn, error) { c, _ := net.Pipe(); return c, nil }
		s.dial(t.Context(), func() (net.Conn, error) { return nil, io.EOF })
		first, err := s.dial(t.Context(), pipe)
		if err != nil {
			t.Fatalf("after a failed dial: %v", err)
		}
		go func() {
			synctest.Wait()
			first.Close()
			first.Close()
		}()
		if _, err := s.dial(t.Context(), pipe); err != nil {
			t.Errorf("after a close: %v", err)
		}
		if _, err := s.dial(t.Context(), pipe); err == nil {
			t.Error("a share of one has two connections")
		}
	})
}
