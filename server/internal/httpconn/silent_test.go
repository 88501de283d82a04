package httpconn

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// pipeListener connects clients in memory, so that tests can run on a simulated clock.
type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error   { l.once.Do(func() { close(l.done) }); return nil }
func (l *pipeListener) Addr() net.Addr { return new(net.TCPAddr) }

type pipeFrom struct {
	net.Conn
	host byte
}

func (p pipeFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, p.host)} }

// servePipes starts a server and returns a function that connects to it from 127.0.0.host.
func servePipes(t *testing.T, c Config) (*Server, func(host byte) net.Conn) {
	c.FirstByteTimeout, c.HeaderTimeout, c.TooMany = time.Minute, 5*time.Second, []byte("HTTP/1.1 429 Too Many Requests\r\n\r\n")
	s, l := New(c), &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return s, func(host byte) net.Conn {
		client, server := net.Pipe()
		t.Cleanup(func() { client.Close() })
		l.conns <- pipeFrom{server, host}
		synctest.Wait()
		return client
	}
}

// post returns the status of a request, or 0 if the connection is closed.
func post(conn net.Conn) int {
	go io.WriteString(conn, "POST /api/v3/topic/t HTTP/1.1\r\nHost: a\r\n\r\n")
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return 0
	}
	return res.StatusCode
}

func TestFirstByteTimeout(t *testing.T) {
	donor := httptest.NewTLSServer(nil)
	secure := &tls.Config{Certificates: donor.TLS.Certificates}
	donor.Close()
	for _, mode := range []string{"plain", "before the handshake", "after the handshake"} {
		for silence, want := range map[time.Duration]int{59 * time.Second: 200, 61 * time.Second: 0} {
			synctest.Test(t, func(t *testing.T) {
				c := testConfig(echo)
				if mode != "plain" {
					c.TLS = secure
				}
				_, dial := servePipes(t, c)
				conn := dial(1)
				if mode != "plain" {
					client := tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
					conn = client
					if mode == "after the handshake" {
						client.Handshake()
					}
				}
				time.Sleep(silence)
				if got := post(conn); got != want {
					t.Errorf("%s, silent for %v: status %d, want %d", mode, silence, got, want)
				}
			})
		}
	}
}

// Once a request has begun, its head has only HeaderTimeout.
func TestHeaderTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, dial := servePipes(t, testConfig(echo))
		conn := dial(1)
		time.Sleep(10 * time.Second)
		begun := time.Now()
		io.WriteString(conn, "POST /api")
		io.Copy(io.Discard, conn)
		if time.Since(begun) != 5*time.Second {
			t.Errorf("closed after %v", time.Since(begun))
		}
	})
}

// At a connection limit, a new client replaces the one that has been silent longest, once that had HeaderTimeout to speak.
func TestSilentConnectionsYield(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(echo)
		c.Connections, c.ConnectionsPerAddr = 4, 3
		s, dial := servePipes(t, c)
		other, used, oldest, younger := dial(2), dial(1), dial(1), dial(1)
		check := func(what string, conn net.Conn, want int) {
			t.Helper()
			if got := post(conn); got != want || s.Open() != 4 {
				t.Errorf("%s: status %d, want %d; %d connections", what, got, want, s.Open())
			}
		}
		check("within the limits", used, 200)
		check("while the silent ones are young", dial(1), 429)
		time.Sleep(6 * time.Second)
		check("at the limit of its address", dial(1), 200)
		check("the oldest of that address", oldest, 0)
		check("at the limit of the node", dial(3), 200)
		check("the oldest of all", other, 0)
		check("a younger one", younger, 200)
		check("an idle one", used, 200)
		check("when none is silent", dial(3), 429)
	})
}
