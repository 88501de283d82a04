package raft

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/testenv"
)

// network carries the connections between the nodes of a cluster. Each direction of each link can be held, as by a cable
// that is cut or a process that stands still: nothing arrives, nobody is told, not even of a connection's end. What was
// sent arrives once the link is let go, late.
type network struct {
	wg sync.WaitGroup

	mu    sync.Mutex
	names map[string]string // by address
	held  map[link]bool
	// changed is closed and replaced when held changes.
	changed chan struct{}
}

// link is one direction between two nodes.
type link struct{ from, to string }

// String implements fmt.Stringer.
func (l link) String() string { return l.from + "→" + l.to }

// newNetwork has to come before the cluster that uses it: it ends when the nodes have.
func newNetwork(t *testing.T) *network {
	w := &network{names: make(map[string]string), held: make(map[link]bool), changed: make(chan struct{})}
	testenv.Cleanup(t, func() {
		w.hold()
		w.wg.Wait()
	})
	return w
}

// use puts a node on the network.
func (w *network) use(cfg *Config) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.names[cfg.PeerAddr] = cfg.Name
	for _, p := range cfg.Peers {
		w.names[p.Addr] = p.Name
	}
	from := cfg.Name
	cfg.test.dial = func(ctx context.Context, address string) (net.Conn, error) { return w.dial(ctx, from, address) }
}

// hold holds these links and lets go of all others.
func (w *network) hold(links ...link) {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.held)
	for _, l := range links {
		w.held[l] = true
	}
	close(w.changed)
	w.changed = make(chan struct{})
}

// pass waits until none of the links is held.
func (w *network) pass(ctx context.Context, links ...link) error {
	for {
		w.mu.Lock()
		held, changed := false, w.changed
		for _, l := range links {
			held = held || w.held[l]
		}
		w.mu.Unlock()
		if !held {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (w *network) dial(ctx context.Context, from, address string) (net.Conn, error) {
	w.mu.Lock()
	out := link{from, w.names[address]}
	w.mu.Unlock()
	back := link{out.to, out.from}
	if err := w.pass(ctx, out, back); err != nil {
		return nil, err
	}
	var d net.Dialer
	far, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	own, near, err := connected(ctx)
	if err != nil {
		_ = far.Close()
		return nil, err
	}
	w.wg.Go(func() { (&faultproxy.Link{Client: near, Server: far}).Forward(w.carry(out), w.carry(back)) })
	return own, nil
}

// connected returns the two ends of a connection.
func connected(ctx context.Context) (a, b net.Conn, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = l.Close() }()
	var d net.Dialer
	if a, err = d.DialContext(ctx, "tcp", l.Addr().String()); err != nil {
		return nil, nil, err
	}
	if b, err = l.Accept(); err != nil {
		_ = a.Close()
		return nil, nil, err
	}
	return a, b, nil
}

// carry returns the hook that holds data back while a link is held.
func (w *network) carry(l link) faultproxy.Hook {
	return func([]byte) bool { return w.pass(context.Background(), l) == nil }
}

// around returns both directions of a node's links.
func around(name string) []link { return append(outOf(name), into(name)...) }

func outOf(name string) []link {
	var out []link
	for _, other := range founders {
		if other != name {
			out = append(out, link{name, other})
		}
	}
	return out
}

func into(name string) []link {
	out := outOf(name)
	for i := range out {
		out[i].from, out[i].to = out[i].to, out[i].from
	}
	return out
}

// Links between the nodes are cut, each direction by itself, one node or all apart, and whole again, beside losses of
// power: nothing acknowledged is lost, no message is leased to two, and all states agree.
func TestPartitions(t *testing.T) {
	seed := testSeed(t)
	rnd := rand.New(rand.NewPCG(seed, 13))
	w := newNetwork(t)
	m := newMachines(seed)
	c := newCluster(t, func(cfg *Config) {
		m.use(cfg)
		w.use(cfg)
		cfg.ZoneTimeout = 500 * time.Millisecond
	})
	c.start(founders...)
	c.inSync(3)
	founded := c.tweak
	c.tweak = func(cfg *Config) { founded(cfg); cfg.Peers = nil }
	// Clients stay with their node, so that some are on each side of every cut.
	var publishing []*load
	var vias []func() *Node
	for _, name := range founders {
		via := func() *Node { return c.node(name) }
		publishing = append(publishing, startLoad(t, 2, via))
		vias = append(vias, via)
	}
	consumed := startConsumers(t, vias...)
	progress := func() (sum int64) {
		for _, l := range publishing {
			sum += l.progress.Load()
		}
		return sum
	}
	more := func(n int64) {
		from := progress()
		c.eventually(fmt.Sprintf("%d more publishes", n), func() bool { return progress() >= from+n })
	}
	cuts := []string{"one direction", "a link", "to a node", "from a node", "a node", "all"}
	rounds := len(cuts)
	if campaign() {
		rounds = 200
	}
	for round := range rounds {
		if round%len(cuts) == 0 {
			rnd.Shuffle(len(cuts), func(i, j int) { cuts[i], cuts[j] = cuts[j], cuts[i] })
		}
		cut := cuts[round%len(cuts)]
		more(40)
		node := c.leader() // a cut shows most around the one that leads
		if rnd.IntN(3) == 0 {
			node = founders[rnd.IntN(3)]
		}
		var links []link
		switch cut {
		case "one direction":
			links = around(node)[rnd.IntN(4):][:1]
		case "a link":
			i := rnd.IntN(2)
			links = []link{outOf(node)[i], into(node)[i]}
		case "to a node":
			links = into(node)
		case "from a node":
			links = outOf(node)
		case "a node":
			links = around(node)
		case "all":
			for _, name := range founders {
				links = append(links, outOf(name)...)
			}
		}
		var dark []string
		if rnd.IntN(2) == 0 {
			dark = append(dark, founders...)
			rnd.Shuffle(3, func(i, j int) { dark[i], dark[j] = dark[j], dark[i] })
			dark = dark[:1+rnd.IntN(3)]
		}
		t.Logf("round %d: %s: %v, power lost: %v", round, cut, links, dark)
		w.hold(links...)
		if cut == "all" {
			c.eventually("nobody to lead", func() bool {
				for _, n := range c.all() {
					if n.replica.OpenTerm() != 0 {
						return false
					}
				}
				return true
			})
		} else {
			more(40) // two of the three reach each other
		}
		if len(dark) > 0 {
			m.powerLoss(c, dark...)
			c.start(dark...)
		}
		w.hold()
	}
	more(40)
	for _, l := range publishing {
		l.stop()
	}
	consumed.stop()
	c.agree()
	acked := 0
	for _, l := range publishing {
		l.check(c, c.node(c.follower()))
		acked += len(l.acked)
	}
	consumed.check(c)
	t.Logf("%d publishes acknowledged; %d acknowledged by consumers", acked, len(consumed.done))
}

// A follower that does not keep up, and counts as in sync: publishes wait for it, the leader takes as many as it may hold
// and refuses the rest with nothing stored, and what its log keeps in memory is bounded. Once the follower moves, all that
// was taken is acknowledged, with three zones.
//
//tier:unraced
func TestFollowerThatDoesNotKeepUp(t *testing.T) {
	w := newNetwork(t)
	c := ruled(t, func(cfg *Config) {
		w.use(cfg)
		cfg.ZoneTimeout = time.Hour
	})
	lead := c.node("n1")
	w.hold(link{"n1", "n3"})
	body := strings.Repeat("x", 64<<10)
	type result struct {
		r   Reply
		err error
	}
	results := make(chan result, 1<<10)
	taken := 0
	for refused := false; !refused; {
		before := lead.sessions.Outstanding()
		lead.Submit(Proposal{Command: publishCommand("t", body)}, func(r Reply, err error) { results <- result{r, err} })
		refused = lead.sessions.Outstanding() == before
		if !refused {
			taken++
		}
		if taken == cap(results) {
			t.Fatalf("%d MiB taken, and no end", taken>>4)
		}
	}
	r := <-results
	if e := errs.From(r.err); r.err == nil || e.Code != errs.Overloaded || e.Outcome() != errs.None || e.RetryAfter <= 0 {
		t.Errorf("the first to end: %+v, %v", r.r, r.err)
	}
	if bound := lead.queueBytes(); int64(taken*len(body)) > bound {
		t.Errorf("%d publishes of 64 KiB taken, %d bytes may be", taken, bound)
	}
	c.eventually("all to be applied", func() bool { return lead.replica.Service.AwaitingZones() == taken })
	if s := lead.wal.Stats(); s.RingBytes > max(lead.cfg.MemoryBudget/8, 8<<20) {
		t.Errorf("%d bytes of the log in memory", s.RingBytes)
	}
	w.hold()
	for range taken {
		if r := <-results; r.err != nil || r.r.Code != errs.OK || r.r.Zones != 3 {
			t.Errorf("%v, %v, %d zones", r.err, r.r.Code, r.r.Zones)
		}
	}
	c.agree()
}

// A node that hears the leader and cannot reach it itself, as behind a rule for one port, is not ready.
func TestNotReadyWithoutAWayToTheLeader(t *testing.T) {
	var mu sync.Mutex
	blocked, conns := "", map[string][]net.Conn{}
	c := ruled(t, func(cfg *Config) { // n1 leads
		if cfg.Name != "n2" {
			return
		}
		cfg.test.dial = func(ctx context.Context, address string) (net.Conn, error) {
			var d net.Dialer
			conn, err := d.DialContext(ctx, "tcp", address)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && address == blocked {
				_ = conn.Close()
				err = context.DeadlineExceeded
			}
			conns[address] = append(conns[address], conn)
			return conn, err
		}
	})
	n := c.node("n2")
	c.eventually("n2 to be ready", func() bool { return n.Ready() == nil })
	mu.Lock()
	blocked = c.node("n1").cfg.PeerAddr
	for _, conn := range conns[blocked] {
		if conn != nil {
			_ = conn.Close()
		}
	}
	mu.Unlock()
	c.eventually("n2 to notice", func() bool { return n.Ready() != nil })
	mu.Lock()
	blocked = ""
	mu.Unlock()
	c.eventually("n2 to be ready again", func() bool { return n.Ready() == nil })
}
