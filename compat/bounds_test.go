package compat

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// connOf returns the server's side of the client's connection.
func (c *client) connOf(s *Server) (k *conn) {
	c.t.Helper()
	waitFor(c.t, "the server to know the client", func() bool {
		list := s.clients.list()
		i := slices.IndexFunc(list, func(k *conn) bool { return k.nc.RemoteAddr().String() == c.nc.LocalAddr().String() })
		if i >= 0 {
			k = list[i]
		}
		return i >= 0
	})
	return k
}

// entryOf is an answer of one entry with a value of that size.
func entryOf(size int) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Reads: []proto.StreamRead{{Entries: []proto.StreamEntry{{Fields: [][]byte{[]byte("f"), make([]byte, size)}}}}}}}
}

// TestReplyToTheDead: a reply that is made when its client has been cut off takes nothing from the budget.
func TestReplyToTheDead(t *testing.T) {
	f := newFake()
	asked, answer := make(chan struct{}), make(chan struct{})
	f.query = func(proto.Query) (proto.Answer, error) {
		asked <- struct{}{}
		<-answer
		return entryOf(1 << 20), nil
	}
	s, addr := start(t, Options{Backend: f})
	c := dial(t, addr)
	c.send("XRANGE", "k", "-", "+")
	<-asked
	k := c.connOf(s)
	k.replies.Kill("killed")
	waitFor(t, "the writer to end", func() bool { return s.clients.count() == 0 })
	close(answer)
	waitFor(t, "the reader to end", func() bool { return k.replies.Status().ReadEnded })
	if n := s.memory.Used(); n != 0 {
		t.Errorf("%d bytes are taken for a client that is gone", n)
	}
}

// TestRepliesBehindWrite: what is answered at once behind a write without an outcome counts as output that is not taken, and of
// commands that may give values a client has a few under way.
func TestRepliesBehindWrite(t *testing.T) {
	f := newFake()
	held := make(chan func(raft.Reply, error), 1000)
	f.submit = func(_ proto.Command, done func(raft.Reply, error)) { held <- done }
	reg := prometheus.NewRegistry()
	s, addr := start(t, Options{Backend: f, Registerer: reg, Limits: Limits{OutputBytes: 1 << 20}})
	c := dial(t, addr)
	c.send("XADD", "k", "*", "f", "v")
	for range 100 {
		if _, err := c.nc.Write(encodeCommand("ECHO", noise(1, 64<<10, true))); err != nil {
			break // cut off already
		}
	}
	waitFor(t, "the client to be cut off", func() bool { return closedBy(t, reg, "output") == 1 })
	(<-held)(raft.Reply{}, nil)
	waitFor(t, "the memory to be given back", func() bool { return s.memory.Used() == 0 })

	c = dial(t, addr)
	c.send("XADD", "k", "*", "f", "v")
	for range 100 {
		c.send("GET", "k")
	}
	k := c.connOf(s)
	waitFor(t, "the reader to wait", func() bool {
		return k.replies.Status().Waiting
	})
	if n := len(held); n != pipeline.LargeRepliesMax+1 {
		t.Errorf("%d commands are under way, want the write and %d reads", n, pipeline.LargeRepliesMax)
	}
	// Results that are there before their turn count too.
	write := <-held
	x := proto.Answer{Stream: &proto.StreamAnswer{Value: new(kv.Bulk(make([]byte, 300<<10))).AppendTo(nil)}}
	for range 5 {
		(<-held)(raft.Reply{Stream: &proto.StreamResult{Exec: []proto.ExecResult{{Answer: &x}}}}, nil)
	}
	waitFor(t, "the client to be cut off", func() bool { return closedBy(t, reg, "output") == 2 })
	write(raft.Reply{}, nil)
	waitFor(t, "the memory to be given back", func() bool { return s.memory.Used() == 0 })
}

// TestSlowReaderTimeout: a client that takes nothing of what was sent for the time-out is cut off.
func TestSlowReaderTimeout(t *testing.T) {
	reg := prometheus.NewRegistry()
	_, addr := start(t, Options{Registerer: reg, Limits: Limits{WriteTimeout: 100 * time.Millisecond}})
	c := dial(t, addr)
	c.nc.(*net.TCPConn).SetReadBuffer(4096)
	for range 1000 {
		if _, err := c.nc.Write(encodeCommand("ECHO", noise(1, 16<<10, true))); err != nil {
			break // cut off already
		}
	}
	waitFor(t, "the client to be cut off", func() bool { return closedBy(t, reg, "slow") == 1 })
}

// TestRememberedNames: the names that a client has the server remember are bounded and come from the budget, which gets them back.
func TestRememberedNames(t *testing.T) {
	s, addr := start(t, Options{})
	c := dial(t, addr)
	long := strings.Repeat("n", limits.RememberedBytesMax/2)
	for range 2 {
		if got := c.do("SUBSCRIBE", long); !strings.HasPrefix(got, "*3|$9|subscribe|") {
			t.Fatal(short(got))
		}
	}
	k := c.connOf(s)
	if n := s.memory.Used(); n < int64(len(long)) {
		t.Errorf("%d bytes are taken", n)
	}
	c.wantLarge("another name", c.do("SUBSCRIBE", long+"2"), "-"+errNamesLimit)
	c.wantLarge("the end", c.do("UNSUBSCRIBE", long), "*3|$11|unsubscribe|"+bulk(long)+"|:0")
	c.wantLarge("WATCH of three", c.do("WATCH", long, long, "a"), "-"+errNamesLimit)
	c.wantLarge("WATCH", c.do("WATCH", long), "+OK")
	c.wantLarge("SUBSCRIBE beside it", c.do("SUBSCRIBE", long+"2"), "-"+errNamesLimit)
	c.want("UNWATCH", "+OK")
	c.wantLarge("SETNAME", c.do("CLIENT", "SETNAME", long), "-"+errName)
	c.wantLarge("PUBLISH", c.do("PUBLISH", strings.Repeat("c", limits.BroadcastBytesMax+1), "m"), "-ERR a message may have at most 64 MiB, and a channel name 4 MiB")
	c.wantLarge("SUBSCRIBE", c.do("SUBSCRIBE", long), "*3|$9|subscribe|"+bulk(long)+"|:1")
	c.nc.Close()
	waitFor(t, "the reader to end", func() bool { return k.replies.Status().ReadEnded })
	waitFor(t, "the memory to be given back", func() bool { return s.memory.Used() == 0 })
}

// TestHTTPIsLogged: whoever speaks HTTP is cut off, and the log says so.
func TestHTTPIsLogged(t *testing.T) {
	for _, first := range []string{"POST / HTTP/1.1", "Host: example"} {
		log := &lines{}
		_, addr := start(t, Options{Logger: hclog.New(&hclog.LoggerOptions{Output: log})})
		c := dial(t, addr)
		c.raw(first + "\r\n")
		c.closed("")
		log.mu.Lock()
		if got := log.b.String(); !strings.Contains(got, "a client speaks HTTP to the Valkey port") {
			t.Errorf("%s: the log says %q", first, got)
		}
		log.mu.Unlock()
	}
}

// TestLargeCommands: a stream command that does not fit one entry of the log says so, a key command is uploaded, and the connection goes on.
func TestLargeCommands(t *testing.T) {
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0]})
	c := dial(t, addr)
	del, ack := []string{"DEL"}, []string{"XACK", "k", "g"}
	for i := range 300 {
		del = append(del, fmt.Sprint(i, strings.Repeat("k", 16000)))
	}
	for i := range 500_000 {
		ack = append(ack, fmt.Sprint(1_700_000_000_000+i, "-", 1<<40))
	}
	if got := c.do(ack...); !strings.HasPrefix(got, "-ERR the command is ") || !strings.HasSuffix(got, ": split it") {
		t.Errorf("XACK: %s", short(got))
	}
	c.wantLarge("SET", c.do("SET", del[300], "v"), "+OK")
	c.wantLarge("DEL", c.do(del...), ":1")
	c.want("PING", "+PONG")
	c.want("DEL a b", ":0")
}
