package connector_test

import (
	"context"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/compat/connector"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestStateMoves(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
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
	w := newWorld(t, &config{connector: connector.Options{Silence: time.Second, Patience: time.Minute}})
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

// TestDrainWaitsForLinks: a PUBLISH that is on its way gets its true reply.
func TestDrainWaitsForLinks(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
	w.direct.want("SUBSCRIBE news", "*3|$9|subscribe|$4|news|:1")
	c, p := w.dial()
	server := w.servers[slices.Index(w.gates, p.gate)]
	p.limit(0, math.MaxInt)
	c.send("PUBLISH news hello")
	p.await(t, "hello")
	p.mu.Lock()
	p.orphaned = false
	p.mu.Unlock()
	var drain sync.WaitGroup
	drain.Go(func() {
		server.Linger(t.Context())
		server.Close()
	})
	for other := dial(t, w.addr); strings.Contains(other.do("CLIENT INFO"), p.gate.Leads()); {
	}
	_, _ = p.Server.Write(p.kept)
	c.expect(":1")
	drain.Wait()
	c.want("PING", "+PONG")
}

func TestKillByType(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
	testenv.Eventually(t, "the first probes", w.connector.HasProbedAll)
	idle, _ := w.dial()
	busy, _ := w.dial()
	busy.send("BLPOP l 0", "ECHO "+strings.Repeat("x", 200<<10)) // its node leaves input unread
	w.direct.want("CLIENT KILL TYPE normal", ":2")
	idle.expectClose()
	busy.expectClose()
	w.awaitMetric(2, "closed_total", "node")
}

func TestProbeSparesNoClientFromAKill(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
	testenv.Eventually(t, "the first probes", w.connector.HasProbedAll)
	c := dial(t, w.addrs[0])
	c.want("INCR n", ":1")
	c.do("TERCET.LINK probe")
	w.direct.want("CLIENT KILL TYPE normal", ":1")
	c.expectClose()
}

// TestResetIsNoKill: a write can take the error of a reset, which leaves the reader only the end of its input.
func TestResetIsNoKill(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
	c := dial(t, w.addr)
	for i := range 100 {
		p := w.find(c)
		c.send("INCR n")
		p.cut()
		c.send("INCR n")
		c.expect(fmt.Sprint(":", 2*i+1), fmt.Sprint(":", 2*i+2))
	}
}

func TestBlockedClientSurvivesManyFailures(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
	c, p := w.dial()
	c.send("BLPOP quiet 0")
	for range 8 {
		testenv.Eventually(t, "the pop to wait for a while", func() bool {
			passages := p.gate.list()
			i := slices.IndexFunc(passages, func(p *passage) bool { return p.carried("quiet") })
			if i < 0 || time.Since(passages[i].opened) < 300*time.Millisecond {
				return false
			}
			passages[i].cut()
			passages[i].forget()
			return true
		})
	}
	w.direct.want("RPUSH quiet job", ":1")
	c.expect("*2|$5|quiet|$3|job")
}

// TestChangedPassword: a connection outlives its password, as at a node, until a failure moves it.
func TestChangedPassword(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{connector: connector.Options{Silence: time.Second}})
	w.direct.want("ACL SETUSER app on >old ~* +@all", "+OK")
	idle, blocked := dial(t, w.addr), dial(t, w.addr)
	idle.want("AUTH app old", "+OK")
	blocked.want("AUTH app old", "+OK")
	open, p := w.dial()
	w.find(idle)
	w.find(blocked)
	blocked.send("BLPOP l 0")
	w.awaitBlocked(p.gate, 1)
	w.direct.want("ACL SETUSER app resetpass >new", "+OK")
	w.direct.want("ACL SETUSER default >first", "+OK")
	leaving, cancel := context.WithCancel(t.Context())
	cancel()
	w.servers[slices.Index(w.gates, p.gate)].Linger(leaving) // another node is better from now on
	testenv.Eventually(t, "both logins to be refused", func() bool {
		refused := 0
		for _, g := range w.gates {
			for _, other := range g.list() {
				if g != p.gate && other.carried("old") {
					refused++
				}
			}
		}
		return refused >= 2
	})
	idle.want("INCR n", ":1")
	open.want("RPUSH l job", ":1")
	blocked.expect("*2|$1|l|$3|job")
	p.gate.fail()
	if got := idle.expectClose() + open.expectClose(); !strings.HasPrefix(got, "-WRONGPASS") || !strings.Contains(got, "-NOAUTH") {
		t.Errorf("after a failure: %q", got)
	}
	w.awaitMetric(3, "closed_total", "login")
}

func TestClosesAsANodeDoes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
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
	w := newWorld(t, &config{})
	c, _ := w.dial()
	const n = 2000
	word := strings.Repeat("x", 10<<10)
	c.send(slices.Repeat([]string{"ECHO " + word}, n)...)
	c.expect(slices.Repeat([]string{"$10240|" + word}, n)...)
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
	w := newWorld(t, &config{})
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

func TestShutdownFinishesCommands(t *testing.T) {
	t.Parallel()
	w := newWorld(t, &config{})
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
