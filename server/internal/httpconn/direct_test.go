package httpconn

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/server/wire"
)

// read is a connection on which something has come and nothing else will.
type read struct {
	net.Conn
	io.Reader
}

func (r read) Read(p []byte) (int, error) { return r.Reader.Read(p) }
func (read) RemoteAddr() net.Addr         { return new(net.TCPAddr) }

// parsed is what a direct connection makes of its first bytes, nil if it leaves them to net/http.
func parsed(raw []byte) *http.Request {
	d := newDirect(New(testConfig(nil)), &headConn{Conn: read{Reader: bytes.NewReader(raw)}})
	defer d.watch.Stop()
	if _, err := d.in.Peek(1); err != nil || !d.parse() {
		return nil
	}
	return d.request
}

// TestDirectParse says what is served directly, and what is left to net/http.
func TestDirectParse(t *testing.T) {
	const path = "POST /api/v3/topic/t HTTP/1.1\r\n"
	const host = "Host: localhost:7301\r\n"
	long := strings.Repeat("a", directBuffer)
	for _, raw := range []string{
		path + host + "\r\n",
		path + host + "content-length: 3\r\nX-A: \t a b \t\r\nx-a: c\r\nconnection: Keep-Alive\r\n\r\nabc",
		"DELETE /api/v3/topic/t/consumer/g/lease/aA0-_.~ HTTP/1.1\r\nhost: [::1]:80\r\n\r\n",
		path + host + "Content-Length: 262143\r\n\r\n",
	} {
		if parsed([]byte(raw)) == nil {
			t.Errorf("left to net/http: %q", raw)
		}
	}
	for _, raw := range []string{
		path, path + host, path + "\r\n", path + "Host:\r\n\r\n", path + host + host + "\r\n", path + "Host: a/b\r\n\r\n",
		"GET /api/v3/topic/t HTTP/1.1\r\n" + host + "\r\n", "POST /v1/topics HTTP/1.1\r\n" + host + "\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
		"POST /api/v3/topic/t HTTP/1.0\r\n" + host + "\r\n", "POST  /api/v3/topic/t HTTP/1.1\r\n" + host + "\r\n", "POST /api/v3/topic/t HTTP/1.1 \r\n" + host + "\r\n",
		"POST /api/v3/topic/a%2Fb HTTP/1.1\r\n" + host + "\r\n", "POST /api/v3/topic/t?a=b HTTP/1.1\r\n" + host + "\r\n", "POST /api/v3/topic/\u00e9 HTTP/1.1\r\n" + host + "\r\n",
		"\r\n" + path + host + "\r\n", path + "Host: a\n\r\n", path + host + " folded\r\n\r\n", path + host + "X-A : b\r\n\r\n", path + host + "X-A\r\n\r\n", path + host + ": b\r\n\r\n",
		path + host + "X-A: a\x00\r\n\r\n", path + host + "X-A: a\rb\r\n\r\n", path + host + "X-A: a\nb\r\n\r\n", path + host + "X-A: " + long + "\r\n\r\n",
		path + host + "Content-Length: 1\r\nContent-Length: 1\r\n\r\nx", path + host + "Content-Length: +1\r\n\r\nx", path + host + "Content-Length:\r\n\r\n", path + host + "Content-Length: 262144\r\n\r\n",
		path + host + "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", path + host + "Expect: 100-continue\r\nContent-Length: 1\r\n\r\n", path + host + "Connection: close\r\n\r\n",
		path + host + "Connection: upgrade\r\nUpgrade: h2c\r\n\r\n", path + host + "Pragma: no-cache\r\n\r\n", path + host + "Trailer: a\r\n\r\n", path + host + wire.HeaderWait + ": 1\r\n\r\n",
	} {
		if parsed([]byte(raw)) != nil {
			t.Errorf("served directly: %.200q", raw)
		}
	}
}

// FuzzDirectParse compares with the standard library: what is served directly is a request there too, and the same one,
// and one that is not ambiguous.
func FuzzDirectParse(f *testing.F) {
	for _, seed := range []string{
		"POST /api/v3/topic/t HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\nContent-Length: 1\r\n\r\nx",
		"PATCH /api/v3/topic/t/consumer/g/lease/r HTTP/1.1\r\nhost: [::1]:80\r\nX-a: b\r\nx-A:\t c \r\nVqs-Max-Messages: 3\r\nconnection: keep-alive\r\n\r\n",
		"DELETE /api/v3/topic/../x HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer x\r\nSec-Fetch-Site: none\r\nPragma: no-cache\r\n\r\n",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		got := parsed(raw)
		if got == nil {
			return
		}
		watch := headConn{inHead: true}
		if !watch.scanHead(raw[:min(len(raw), directBuffer)]) {
			t.Fatalf("ambiguous, and served: %q", raw)
		}
		want, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(raw)))
		if err != nil {
			t.Fatalf("%v: %q", err, raw)
		}
		delete(want.Header, "Host") // as the server of net/http does
		if got.Method != want.Method || got.Host != want.Host || got.ContentLength != want.ContentLength || got.RequestURI != want.RequestURI ||
			!reflect.DeepEqual(got.URL, want.URL) || !reflect.DeepEqual(got.Header, want.Header) || want.Close || len(want.TransferEncoding) > 0 {
			t.Fatalf("%q is\n%+v, and for net/http\n%+v", raw, got, want)
		}
	})
}

// testConfig has timeouts that no test reaches.
func testConfig(handler http.HandlerFunc) Config {
	return Config{
		Handler: handler, DirectPrefix: "/api/v3/topic/", Log: hclog.NewNullLogger(), Connections: 100, ConnectionsPerAddr: 100,
		FirstByteTimeout: time.Hour, HeaderTimeout: time.Hour, BodyTimeout: time.Hour, WriteTimeout: time.Hour, IdleTimeout: time.Hour,
	}
}
