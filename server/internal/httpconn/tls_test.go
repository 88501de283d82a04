package httpconn

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testcert"
)

// dialTLS returns a connection to a new server with TLS.
func dialTLS(t *testing.T, handler http.HandlerFunc) *tls.Conn {
	ca := testcert.New(t, t.TempDir())
	config := testConfig(handler)
	config.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Sign("server", testcert.Template("localhost", "127.0.0.1")).TLS}}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := New(config)
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	c, err := tls.Dial("tcp", l.Addr().String(), &tls.Config{RootCAs: ca.Pool, ServerName: "localhost"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

const postHead = "POST /api/v3/topic/t HTTP/1.1\r\nHost: a\r\n"

func TestDirectLoopServesTLS(t *testing.T) {
	c := dialTLS(t, func(w http.ResponseWriter, r *http.Request) {
		_, direct := w.(*Response)
		fmt.Fprint(w, direct, " ", TLSState(r).ServerName)
	})
	in := bufio.NewReader(c)
	for _, request := range []string{postHead + "Content-Length: 1\r\n\r\nx", postHead + "\r\n"} {
		io.WriteString(c, request)
		res, err := http.ReadResponse(in, nil)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(res.Body)
		res.Body.Close()
		if want := fmt.Sprint(seesHangUpBehindData, " localhost"); string(body) != want {
			t.Errorf("%q: %q, want %q", request, body, want)
		}
	}

	io.WriteString(c, postHead+"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
	want := "HTTP/1.1 400 Bad Request"
	if !seesHangUpBehindData {
		want = "" // net/http closes an idle connection after a read error, without a response
	}
	rest, _ := io.ReadAll(in)
	if got, _, _ := strings.Cut(string(rest), "\r\n"); got != want {
		t.Errorf("an ambiguous head: %q, want %q", got, want)
	}
}

// The alert with which TLS closes is unread data in front of the end of the connection.
func TestDisconnectOverTLSEndsTheRequest(t *testing.T) {
	began, ended := make(chan struct{}), make(chan struct{})
	c := dialTLS(t, func(_ http.ResponseWriter, r *http.Request) {
		close(began)
		<-r.Context().Done()
		close(ended)
	})
	io.WriteString(c, postHead+"\r\n")
	<-began
	c.Close()
	<-ended
}
