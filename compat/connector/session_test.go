package connector_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/compat/connector"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestStateMoves(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	w.direct.want("ACL SETUSER app on >secret ~* +@all", "+OK")
	c := dial(t, w.addr)
	c.send("HELLO 3 AUTH app secret SETNAME first", "AUTH app wrong", "CLIENT SETNAME second", "CLIENT SETINFO LIB-NAME lib",
		"CLIENT NO-TOUCH on", "SELECT 99", "MULTI", "SELECT 4", "EXEC")
	for range 9 {
		c.reply()
	}
	moved := func(fields ...string) {
		t.Helper()
		p := w.find(c)
		p.gate.fail()
		for _, field := range fields {
			if info := c.do("CLIENT INFO"); !strings.Contains(info, field) || strings.Contains(info, p.gate.Leads()) {
				t.Errorf("after a move from %s, %q is not in %s", p.gate.Leads(), field, info)
			}
		}
		p.gate.heal()
	}
	moved(" user=app ", " name=second ", " db=4 ", " resp=3 ", " lib-name=lib ", " flags=T ")
	c.want("RESET", "+RESET")
	moved(" user=default ", " name= ", " db=0 ", " resp=2 ", " lib-name=lib ", " flags=N ")

	p := w.find(c)
	c.send("MULTI", "INCR n", "NOSUCH")
	c.expect("+OK", "+QUEUED")
	c.reply()
	p.gate.fail()
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
}

// TestLeaderIsPreferred: a connection returns to the leader, even from a blocking command, and a drain fails nothing.
func TestLeaderIsPreferred(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{connector: connector.Options{Silence: time.Second, Patience: time.Minute}})
	c, p := w.dial()
	leader, server := p.gate, w.servers[slices.Index(w.gates, p.gate)]
	leader.fail()
	c.want("INCR n", ":1")
	c.send("BLPOP l 1000")
	leader.heal()
	w.awaitBlocked(leader, 1)
	server.Drain()
	w.awaitBlocked(leader, 0)
	dial(t, leader.Leads()).want("RPUSH l x", ":1")
	c.expect("*2|$1|l|$1|x")
}

// TestSubscriberIsClosed: a client that may have missed a message must know.
func TestSubscriberIsClosed(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	subscriber, p := w.dial()
	subscriber.send("INCR n", "SUBSCRIBE a b")
	subscriber.expect(":1", "*3|$9|subscribe|$1|a|:1", "*3|$9|subscribe|$1|b|:2")
	w.direct.want("PUBLISH b hello", ":1")
	subscriber.expect("*3|$7|message|$1|b|$5|hello")
	tracker, _ := w.dial()
	tracker.do("HELLO 3")
	tracker.send("CLIENT TRACKING on", "GET k")
	tracker.expect("+OK", "_")
	w.direct.want("SET k 1", "+OK")
	tracker.expect(">2|$10|invalidate|*1|$1|k")
	p.gate.fail()
	if rest := subscriber.expectClose() + tracker.expectClose(); rest != "" {
		t.Errorf("before the close: %q", rest)
	}
}

func TestClosesAsANodeDoes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	for input, want := range map[string]string{
		"PING\r\nQUIT\r\nINCR n\r\n":          "+PONG\r\n+OK\r\n",
		"PING\r\n*1\r\n$x\r\nINCR n\r\n":      "+PONG\r\n-ERR Protocol error: invalid bulk length\r\n",
		"POST / HTTP/1.1\r\n\r\nINCR n\r\n":   "",
		"TERCET.LINK detach\r\nINCR n\r\n":    "",
		"SET half closed\r\nGET half\r\n\x00": "+OK\r\n$6\r\nclosed\r\n",
	} {
		c, _ := w.dial()
		input, half := strings.CutSuffix(input, "\x00")
		if err := c.Send([]byte(input)); err != nil {
			t.Fatal(err)
		}
		if half {
			_ = c.Conn.Conn.(*net.TCPConn).CloseWrite()
		}
		if got := c.expectClose(); got != want {
			t.Errorf("%q: got %q, want %q", input, got, want)
		}
	}
	w.direct.want("EXISTS n", ":0")
	c, _ := w.dial()
	w.direct.want("CLIENT KILL ID "+c.do("CLIENT ID")[1:], ":1")
	c.expectClose()
}

// TestWholePipelineBeforeReading: the sockets' buffers are far smaller than either direction.
func TestWholePipelineBeforeReading(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	c, _ := w.dial()
	const n = 2000
	word := strings.Repeat("x", 10<<10)
	c.send(slices.Repeat([]string{"ECHO " + word}, n)...)
	c.expect(slices.Repeat([]string{"$10240|" + word}, n)...)
}

func TestWithoutAnyNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{connector: connector.Options{Silence: time.Second}})
	idle, _ := w.dial()
	for _, g := range w.gates {
		g.fail()
	}
	testenv.Eventually(t, "the health check to fail", func() bool { return w.connector.Ready() != nil })
	c := dial(t, w.addr)
	c.send("INCR n")
	if got := c.expectClose(); !strings.HasPrefix(got, "-CLUSTERDOWN") || !strings.Contains(got, w.gates[2].Addr()) {
		t.Errorf("got %q", got)
	}
	w.gates[1].heal()
	testenv.Until(t, "the health check to pass", w.connector.Ready)
	idle.want("INCR n", ":1")
}

// remoteListener makes its clients look as if they were on another machine.
type remoteListener struct{ net.Listener }

type remoteConn struct{ net.Conn }

func (l remoteListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	return remoteConn{nc}, err
}

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestRemoteClientDoesNotLookLocal(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	addr := testenv.Serve(t, func(l net.Listener) error { return w.connector.Serve(remoteListener{l}) })
	t.Cleanup(w.connector.Close)
	c := dial(t, addr)
	c.send("INCR n")
	if got := c.reply(); !strings.HasPrefix(got, "-DENIED") {
		t.Errorf("without a password: %s", got)
	}
	w.direct.want("ACL SETUSER default >secret", "+OK")
	c = dial(t, addr)
	c.send("INCR n", "AUTH secret", "INCR n")
	c.expect("-NOAUTH Authentication required.", "+OK", ":1")
}

func TestClusterModeIsRefused(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{node: compat.Options{Cluster: true}})
	testenv.Eventually(t, "the cause", func() bool {
		return strings.Count(w.connector.Ready().Error(), "--valkey-mode cluster") == 3
	})
}

func TestShutdownFinishesCommands(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	worker, p := w.dial()
	w.direct.want("LPUSH celery job", ":1")
	worker.want("BRPOP celery 0", popped)
	worker.send("BRPOP other 0")
	w.awaitBlocked(p.gate, 1)
	w.connector.Shutdown(context.Background())
	if rest, holders := worker.expectClose(), w.holders(); rest != "" || holders != nil {
		t.Errorf("the worker got %q, and %q have holds", rest, holders)
	}
	w.direct.want("LLEN celery", ":0")
}
