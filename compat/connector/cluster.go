package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/internal/link"
	"tercet.dev/tercet/internal/syncutil"
)

// cluster is what the probes say about the nodes, and the choice of one for new links.
type cluster struct {
	ctx   context.Context
	opts  *Options
	nodes []*node

	mu sync.Mutex
	// choice is nil until a node has answered. It changes only for a better node.
	choice *choice
	// probed is closed and replaced after each probe.
	probed chan struct{}
}

type node struct {
	addr string
	// poke asks for a probe at once.
	poke chan struct{}
	// index is a log index that the node has applied.
	index atomic.Uint64

	// The cluster's lock guards the other fields. status is valid if err is nil.
	status link.Status
	err    error
	// begun and ended count the probes, and breaks how often their connection has failed.
	begun, ended, breaks uint64
	// usable ends when the node cannot serve and another does better. Its links are then closed.
	usable  context.Context
	abandon context.CancelFunc
}

// A choice is the node for new links.
type choice struct {
	node *node
	// exact is link.Status.Exact, and usable is the node's.
	exact  bool
	usable context.Context
	// current ends with the next choice. Links then leave between two commands.
	current context.Context
	replace context.CancelFunc
}

var errNotProbed = errors.New("has not answered yet")

func newCluster(ctx context.Context, o *Options) *cluster {
	c := &cluster{ctx: ctx, opts: o, probed: make(chan struct{})}
	for _, addr := range o.Nodes {
		c.nodes = append(c.nodes, &node{addr: addr, poke: make(chan struct{}, 1), err: errNotProbed})
	}
	return c
}

// serves reports whether the node answers, and has a quorum.
func (n *node) serves() bool { return n.err == nil && n.status.Role > link.NoQuorum }

// compare orders nodes by how well they serve. Of two leaders, the one with the lower term has been cut off.
func compare(a, b *node) int {
	rank := func(n *node) (role int, term uint64) {
		switch {
		case n.err != nil:
			return -1, 0
		case n.status.Role == link.Leader:
			return int(link.Leader), n.status.Term
		}
		return int(n.status.Role), 0
	}
	roleA, termA := rank(a)
	roleB, termB := rank(b)
	return cmp.Or(cmp.Compare(roleA, roleB), cmp.Compare(termA, termB))
}

// monitor probes a node until the connector is closed.
func (c *cluster) monitor(n *node) {
	p := prober{addr: n.addr, opts: c.opts}
	defer p.close()
	for {
		c.mu.Lock()
		n.begun++
		c.mu.Unlock()
		status, err := p.probe(c.ctx)
		if c.ctx.Err() != nil {
			return
		}
		c.update(n, status, p.breaks, err)
		if !p.pause(c.ctx, n.poke) {
			return
		}
	}
}

func (c *cluster) update(n *node, status link.Status, breaks uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil && (n.err == nil || n.ended == 0) {
		c.opts.Logger.Warn("cannot use a node", "node", n.addr, "error", err)
	}
	if err == nil {
		n.index.Store(status.Index)
	}
	n.status, n.breaks, n.err = status, breaks, err
	n.ended++
	c.chooseLocked()
	close(c.probed)
	c.probed = make(chan struct{})
}

func (c *cluster) chooseLocked() {
	best, old := slices.MaxFunc(c.nodes, compare), c.choice
	if old != nil && compare(best, old.node) == 0 {
		best = old.node
	}
	if best.err != nil {
		return
	}
	if old == nil || old.node != best || old.exact != best.status.Exact {
		if best.usable == nil {
			best.usable, best.abandon = context.WithCancel(c.ctx)
		}
		c.choice = &choice{node: best, exact: best.status.Exact, usable: best.usable}
		c.choice.current, c.choice.replace = context.WithCancel(best.usable)
		if old != nil {
			old.replace()
		}
		c.opts.Logger.Info("using a node", "node", best.addr, "leader", best.status.Role == link.Leader, "exactly_once", best.status.Exact)
	}
	for _, n := range c.nodes {
		if n.usable != nil && !n.serves() && compare(n, best) < 0 {
			n.abandon()
			n.usable = nil
		}
	}
}

// await waits until a condition holds under the lock, and reports whether it does.
func (c *cluster) await(ctx context.Context, holds func() bool) bool {
	for {
		c.mu.Lock()
		ok, probed := holds(), c.probed
		c.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-probed:
		case <-ctx.Done():
			return false
		}
	}
}

// choose waits for a node that answers. breaks is its count.
func (c *cluster) choose(ctx context.Context) (chosen *choice, breaks uint64, _ error) {
	probing := func(n *node) bool { return n.ended == 0 }
	if c.await(ctx, func() bool {
		chosen = c.choice
		if chosen == nil || chosen.node.err != nil {
			return false
		}
		breaks = chosen.node.breaks
		// At the start, the leader may be about to answer. A subscriber could not follow it later.
		return chosen.node.status.Role == link.Leader || !slices.ContainsFunc(c.nodes, probing)
	}) {
		return chosen, breaks, nil
	}
	return nil, 0, cmp.Or(c.ready(), ctx.Err())
}

// recheck waits for a probe that begins after the call. It reports whether the node serves, and has kept the probes'
// connection open since it had so many breaks.
func (c *cluster) recheck(ctx context.Context, n *node, breaks uint64) (undisturbed bool) {
	c.mu.Lock()
	next := n.begun + 1
	c.mu.Unlock()
	syncutil.Signal(n.poke)
	c.await(ctx, func() bool {
		undisturbed = n.ended >= next && n.serves() && n.status.Role != link.Draining && n.breaks == breaks
		return n.ended >= next
	})
	return undisturbed
}

func (c *cluster) ready() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.ContainsFunc(c.nodes, (*node).serves) {
		return nil
	}
	var causes []string
	for _, n := range c.nodes {
		causes = append(causes, fmt.Sprintf("%s: %v", n.addr, cmp.Or(n.err, errors.New("has no quorum"))))
	}
	return fmt.Errorf("no node can serve (%s)", strings.Join(causes, "; "))
}
