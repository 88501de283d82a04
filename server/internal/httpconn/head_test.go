package httpconn

import (
	"strings"
	"testing"
)

// FuzzHead: cutting the bytes of a head into pieces does not change the verdict.
func FuzzHead(f *testing.F) {
	for _, s := range []string{
		"POST / HTTP/1.1\r\nHost: a\r\n\r\nbody\n", "POST / HTTP/1.1\r\nHost: a\n\r\n", "POST / HTTP/1.1\r\nX: a\r\n b\r\n\r\n", "GET / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
		"\r\n\r\nGET / HTTP/1.1\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\n\n", "GET /" + strings.Repeat("a", 100) + "\n", "GET / HTTP/1.1\r\n" + strings.Repeat("a", 100) + ": b\r\n\r\n",
	} {
		f.Add([]byte(s), 3)
	}
	f.Fuzz(func(t *testing.T, data []byte, step int) {
		whole := &headConn{inHead: true}
		want := whole.scanHead(data)
		if step <= 0 || step > len(data) {
			step = 1
		}
		pieces := &headConn{inHead: true}
		got := true
		for rest := data; got && pieces.inHead && len(rest) > 0; {
			n := min(step, len(rest))
			got = pieces.scanHead(rest[:n])
			rest = rest[n:]
		}
		if got != want || got && pieces.inHead != whole.inHead {
			t.Fatalf("%q: %v at once, %v in pieces of %d", data, want, got, step)
		}
	})
}
