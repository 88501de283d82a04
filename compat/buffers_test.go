package compat

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
)

// Connections share reply buffers, so a buffer must not be reused while its reply is still being written.
func TestLargeRepliesStayIntact(t *testing.T) {
	const size, socketBytes, others = 900_000, 64 << 10, 20
	s, addr := nodeServer(t)
	slow, fast := dial(t, addr), dial(t, addr)
	add := func(key string) (reply string) {
		value := strings.Repeat(key, size)
		fast.do("XADD", key, "1-0", "f", value)
		return fmt.Sprintf("*1|*2|$3|1-0|*2|$1|f|$%d|%s", size, value)
	}
	a, b := add("a"), add("b")
	slow.want("PING", "+PONG")
	if err := errors.Join(slow.nc.(*net.TCPConn).SetReadBuffer(socketBytes), slow.connOf(s).nc.(*net.TCPConn).SetWriteBuffer(socketBytes)); err != nil {
		t.Fatal(err)
	}
	slow.send("XRANGE", "a", "-", "+")
	if _, err := slow.r.Peek(1); err != nil { // the write has begun, and the sockets cannot hold the rest
		t.Fatal(err)
	}
	for range others {
		if fast.do("XRANGE", "b", "-", "+") != b {
			t.Fatal("the fast client's reply is damaged")
		}
	}
	if slow.reply() != a {
		t.Error("the slow client's reply is damaged")
	}
}
