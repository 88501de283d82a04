package connector_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/compat/connector"
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A world is a cluster with a connector, which reaches each node through a gate.
type world struct {
	t         testing.TB
	nodes     []*raft.Node
	servers   []*compat.Server
	addrs     []string
	gates     []*gate
	connector *connector.Connector
	addr      string
	// direct is a client of a node.
	direct *client
}

// unfinalized is a node whose cluster still has the feature level of the last release.
type unfinalized struct{ *raft.Node }

func (n unfinalized) Status() raft.Status {
	status := n.Node.Status()
	status.Level = feature.Level9
	return status
}

// doubting is a node that reports an unknown outcome for so many writes that it has applied, as after a timeout.
type doubting struct {
	*raft.Node
	writes *atomic.Int32
}

func (n doubting) Submit(p raft.Proposal, done func(raft.Reply, error)) {
	n.Node.Submit(p, func(r raft.Reply, err error) {
		if n.writes.Add(-1) >= 0 {
			r, err = raft.Reply{}, errs.Of(errs.OutcomeUnknown)
		}
		done(r, err)
	})
}

type config struct {
	unfinalized bool
	doubts      *atomic.Int32
	node        compat.Options
	connector   connector.Options
}

func newWorld(t testing.TB, c config) *world {
	w := &world{t: t, nodes: nodetest.Start(t, 3)}
	for _, n := range w.nodes {
		o := c.node
		o.Backend, o.Limits.RequestTimeout = n, time.Minute
		if c.unfinalized {
			o.Backend = unfinalized{n}
		} else if c.doubts != nil {
			o.Backend = doubting{n, c.doubts}
		}
		s, err := compat.New(o)
		if err != nil {
			t.Fatal(err)
		}
		addr := testenv.Serve(t, s.Serve)
		t.Cleanup(func() { s.Close() })
		g := newGate(t, addr)
		w.servers, w.addrs, w.gates = append(w.servers, s), append(w.addrs, addr), append(w.gates, g)
		c.connector.Nodes = append(c.connector.Nodes, g.Addr())
	}
	if c.connector.Silence == 0 {
		c.connector.Silence = time.Minute // a busy machine must not move a connection
	}
	c.connector.Patience = max(c.connector.Patience, c.connector.Silence)
	var err error
	if w.connector, err = connector.New(c.connector); err != nil {
		t.Fatal(err)
	}
	w.addr = testenv.Serve(t, w.connector.Serve)
	t.Cleanup(w.connector.Close)
	w.direct = dial(t, w.addrs[0])
	return w
}

// dial returns a client of the connector, and the passage of its link.
func (w *world) dial() (*client, *passage) {
	c := dial(w.t, w.addr)
	return c, w.find(c)
}

// find waits until an idle client's link leads to the leader, where it then stays, and returns its passage.
func (w *world) find(c *client) (found *passage) {
	w.t.Helper()
	testenv.Eventually(w.t, "a link to the leader", func() bool {
		mark := fmt.Sprint("mark", time.Now().UnixNano())
		c.do("PING " + mark)
		for i, g := range w.gates {
			_, leads := w.nodes[i].Leading()
			for _, p := range g.list() {
				if leads && p.carried(mark) {
					found = p
				}
			}
		}
		return found != nil
	})
	return found
}

// awaitBlocked waits until so many clients are blocked at a gate's node.
func (w *world) awaitBlocked(g *gate, n int) {
	w.t.Helper()
	c := dial(w.t, g.Leads())
	defer c.Close()
	testenv.Eventually(w.t, "blocked clients", func() bool {
		return strings.Contains(c.do("INFO clients"), fmt.Sprintf("|blocked_clients:%d|", n))
	})
}

// A gate is a proxy that can lose a link's replies, and keep its commands for later.
type gate struct {
	*faultproxy.Proxy
	mu       sync.Mutex
	passages []*passage
	// refusing makes the gate close new connections, and silent makes it ignore them.
	refusing, silent bool
}

// A passage is one connection through a gate.
type passage struct {
	*faultproxy.Link
	gate *gate
	// closed is closed once the node has closed its side.
	closed chan struct{}

	mu sync.Mutex
	// commands and replies are how many more bytes may pass. kept are the commands beyond that, and lost the replies.
	commands, replies int
	seen, kept, lost  []byte
	// orphaned keeps the node's side open after the connector has closed its own.
	orphaned bool
}

func newGate(t testing.TB, target string) *gate {
	g := new(gate)
	g.Proxy = faultproxy.Start(t, faultproxy.Options{Target: target, Serve: g.serve})
	return g
}

func (g *gate) serve(l *faultproxy.Link) {
	p := &passage{Link: l, gate: g, closed: make(chan struct{}), commands: math.MaxInt, replies: math.MaxInt}
	g.mu.Lock()
	refusing := g.refusing
	g.passages = append(g.passages, p)
	if g.silent {
		p.commands, p.replies = 0, 0
	}
	g.mu.Unlock()
	if refusing {
		l.Client.Close()
		l.Server.Close()
		return
	}
	var replies sync.WaitGroup
	replies.Go(func() {
		_, _ = io.Copy(writerFunc(func(b []byte) { p.pass(l.Client, b, &p.replies, &p.lost) }), l.Server)
		l.Client.Close()
		close(p.closed)
	})
	_, err := io.Copy(writerFunc(func(b []byte) { p.pass(l.Server, b, &p.commands, &p.kept) }), l.Client)
	p.mu.Lock()
	orphaned := p.orphaned
	p.mu.Unlock()
	switch {
	case orphaned:
	case err == nil:
		_ = l.Server.(*net.TCPConn).CloseWrite()
	default:
		l.Server.Close()
	}
	replies.Wait()
	l.Server.Close()
}

type writerFunc func([]byte)

func (f writerFunc) Write(b []byte) (int, error) {
	f(b)
	return len(b), nil
}

func (p *passage) pass(to net.Conn, b []byte, allowed *int, rest *[]byte) {
	p.mu.Lock()
	n := min(len(b), *allowed)
	*allowed, *rest = *allowed-n, append(*rest, b[n:]...)
	if to == p.Server {
		p.seen = append(p.seen[max(len(p.seen)-256, 0):], b...)
	}
	p.mu.Unlock()
	_, _ = to.Write(b[:n])
}

func (g *gate) list() []*passage {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.passages)
}

func (p *passage) carried(text string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return bytes.Contains(p.seen, []byte(text))
}

// limit lets only so many more bytes pass in each direction. The node will not learn that the connector has left.
func (p *passage) limit(commands, replies int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.commands, p.replies, p.orphaned = commands, replies, true
}

func (p *passage) loseReplies() { p.limit(math.MaxInt, 0) }

// await waits until the passage has held back something that contains a text.
func (p *passage) await(t testing.TB, text string) {
	t.Helper()
	testenv.Eventually(t, "the gate to see "+text, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return bytes.Contains(p.lost, []byte(text)) || bytes.Contains(p.kept, []byte(text))
	})
}

// wake gives the node the commands that were kept, as when it wakes from a pause, and waits until it has run them.
func (p *passage) wake() {
	p.mu.Lock()
	kept := p.kept
	p.kept = nil
	p.mu.Unlock()
	_, _ = p.Server.Write(kept)
	_ = p.Server.(*net.TCPConn).CloseWrite()
	<-p.closed
}

// fail makes the node look dead to the connector.
func (g *gate) fail() {
	g.mu.Lock()
	g.refusing = true
	g.mu.Unlock()
	for _, p := range g.list() {
		p.Client.Close()
	}
}

// silence makes it look frozen.
func (g *gate) silence() {
	g.mu.Lock()
	g.silent = true
	g.mu.Unlock()
	for _, p := range g.list() {
		p.limit(0, 0)
	}
}

// heal ends the failure, and the connections from before it.
func (g *gate) heal() {
	g.Cut()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refusing, g.silent, g.passages = false, false, nil
}

// client shows replies with a | for each CR LF.
type client struct {
	t testing.TB
	*resptest.Conn
}

func dial(t testing.TB, addr string) *client { return &client{t, resptest.Dial(t, addr)} }

// encode takes commands as lines, in which _ stands for a space within an argument.
func encode(lines ...string) (b []byte) {
	for _, line := range lines {
		words := strings.Fields(line)
		for i := range words {
			words[i] = strings.ReplaceAll(words[i], "_", " ")
		}
		b = append(b, resptest.Encode(words...)...)
	}
	return b
}

func (c *client) send(lines ...string) {
	c.t.Helper()
	if err := c.Send(encode(lines...)); err != nil {
		c.t.Fatal(err)
	}
}

func (c *client) reply() string {
	c.t.Helper()
	raw, err := resptest.ReadRaw(c.In)
	if err != nil {
		c.t.Fatalf("reading a reply: %v", err)
	}
	return strings.TrimSuffix(strings.ReplaceAll(raw, "\r\n", "|"), "|")
}

func (c *client) do(line string) string {
	c.t.Helper()
	c.send(line)
	return c.reply()
}

// expect reads replies.
func (c *client) expect(replies ...string) {
	c.t.Helper()
	for i, want := range replies {
		if got := c.reply(); got != want {
			c.t.Fatalf("reply %d: got %.200s, want %.200s", i, got, want)
		}
	}
}

func (c *client) want(line, reply string) {
	c.t.Helper()
	c.send(line)
	c.expect(reply)
}

func (c *client) await(line, reply string) {
	c.t.Helper()
	testenv.Eventually(c.t, line+" to give "+reply, func() bool { return c.do(line) == reply })
}

// expectClose reads up to the end of the connection, and returns what has come.
func (c *client) expectClose() string {
	c.t.Helper()
	rest, err := io.ReadAll(c.In)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		c.t.Fatalf("the connection is still open after %q", rest)
	}
	return string(rest)
}
