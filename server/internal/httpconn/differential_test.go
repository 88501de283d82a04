package httpconn

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// echo responds with everything that the server has made of the request.
func echo(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	w.Header().Set("Content-Type", "text/plain")
	fmt.Fprintf(w, "%s %q %q %s %q %d %q %q %v", r.Method, r.RequestURI, r.URL.Path, r.Proto, r.Host, r.ContentLength, r.Header, body, err)
}

// randomRequest is mostly plain, so that the direct loop keeps the connection for a while. It has none of the three ambiguous
// forms that headConn refuses and net/http accepts.
func randomRequest(r *rand.Rand) string {
	pick := func(usual string, unusual ...string) string {
		if r.IntN(8) > 0 {
			return usual
		}
		return unusual[r.IntN(len(unusual))]
	}
	body := pick("abc", "", "\r\n", "GET / HTTP/1.1\r\n\r\n")
	length := fmt.Sprintf("Content-Length: %d\r\n", len(body))
	framed := pick(length+"\r\n"+body, length+length+"\r\n"+body, length+"Content-Length: 77\r\n\r\n"+body,
		fmt.Sprintf("content-length:\t00%d \r\n\r\n%s", len(body), body), "Content-Length: +3\r\n\r\nabc", "Content-Length: 0_3\r\n\r\nabc",
		"Content-Length:\r\n\r\n", "\r\n", "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n")
	return pick("POST", "DELETE", "PATCH", "GET", "post") + " /api/v3/topic/" + pick("t", "", "a/../b", "a%2Fb", "t?x=1", "a b", "~.-_") +
		pick(" HTTP/1.1", " HTTP/1.0", " HTTP/1.2", "  HTTP/1.1") + "\r\n" +
		pick("Host: a\r\n", "", "Host:\r\n", "Host:\r\nHost: a\r\n", "Host: a\r\nHost:\r\n", "Host: a\r\nhost: a\r\n", "HOST:\t[::1]:80 \r\n", "Host: a b\r\n") +
		pick("", "X-A: 1\r\nx-a: 2\r\n", "X_b:\r\n", "X-A : 1\r\n", "X-A: \x00\r\n", "X-A: é\r\n", ": 1\r\n", "Pragma: no-cache\r\n",
			"Connection: keep-alive\r\n", "Connection: close\r\n", "Connection: keep-alive\r\nConnection: close\r\n", "Expect: nothing\r\n") +
		framed + pick("", "\r\n", "\r\n", "\r\n\r\n", "\r\n\r\n\r\n")
}

// transcript sends a stream of requests and returns the responses.
func transcript(t *testing.T, addr net.Addr, stream string) string {
	conn, err := net.Dial("tcp", addr.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	io.WriteString(conn, stream)
	conn.(*net.TCPConn).CloseWrite()
	var out strings.Builder
	for in := bufio.NewReader(conn); ; {
		res, err := http.ReadResponse(in, nil)
		if err != nil {
			return out.String()
		}
		body, _ := io.ReadAll(res.Body)
		fmt.Fprintf(&out, "%d %t %s\n", res.StatusCode, res.Close, body)
	}
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// A connection that begins in the direct loop yields the same requests and responses as one served by plain net/http.
func TestAgainstNetHTTP(t *testing.T) {
	var direct atomic.Int32
	ours := New(testConfig(func(w http.ResponseWriter, r *http.Request) {
		if _, ok := w.(*Response); ok {
			direct.Add(1)
		}
		echo(w, r)
	}))
	theirs := &http.Server{Handler: http.HandlerFunc(echo)}
	a, b := listen(t), listen(t)
	go ours.Serve(a)
	defer ours.Close()
	go theirs.Serve(b)
	defer theirs.Close()

	const post, last = "POST /api/v3/topic/t HTTP/1.1\r\n", "GET /end HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
	streams := []string{
		post + "Host: a\r\nContent-Length: 1\r\n\r\nx\r\n" + post + "Host: a\r\n\r\n",
		post + "Host:\r\nHost: a\r\n\r\n",
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		streams = append(streams, randomRequest(r)+randomRequest(r)+randomRequest(r))
	}
	for _, stream := range streams {
		if got, want := transcript(t, a.Addr(), stream+last), transcript(t, b.Addr(), stream+last); got != want {
			t.Fatalf("%q:\n%s\nnet/http:\n%s", stream, got, want)
		}
	}
	if n := direct.Load(); n < 500 {
		t.Errorf("the direct loop served only %d requests", n)
	}
}
