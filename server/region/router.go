// Package region implements region failover. A cluster forwards publishes to their home region, stores them in an outbox while
// the home is unavailable, and relocates them when it returns. DESIGN.md explains how; docs/regions.md is the contract.
package region

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/cell"
	"tercet.dev/tercet/server/wire/forward"
)

const (
	// pollEvery is the interval of probes, policy updates and quota checks.
	pollEvery = 500 * time.Millisecond
	// healthEvery is how often a node checks whether its own cluster has a quorum.
	healthEvery = 50 * time.Millisecond
	// commandTimeout bounds a command or query of a background task.
	commandTimeout = 15 * time.Second
)

// Options configure a Router.
type Options struct {
	Node  *raft.Node
	Cells *cell.Router
	// AskOutbox sends a request to the leader of the cell that stores the outboxes.
	AskOutbox func(ctx context.Context, subject string, question []byte) ([]byte, error)
	// Region is the local region.
	Region  string
	Remotes []*Remote
	// Quota bounds the deferred bytes stored for one neighbour. 0 is DefaultQuota.
	Quota int64
	// Strict gives all messages of the local region strict residency.
	Strict bool
	// Tokens is the local authenticator, and ClientCA the PEM certificates that must have signed every client's certificate, if any.
	Tokens   *auth.Authenticator
	ClientCA string

	Logger     hclog.Logger
	Registerer prometheus.Registerer
}

// Router is a node's view of its own region and of the neighbours.
type Router struct {
	o          Options
	node       *raft.Node
	neighbours []*Neighbour
	// leaderless and isolated cache the cluster's health, so that a publish checks it with one load.
	leaderless, isolated atomic.Bool
}

// New makes a Router. Run starts its background work.
func New(o Options) (*Router, error) {
	o.Quota = cmp.Or(o.Quota, DefaultQuota)
	r := &Router{o: o, node: o.Node}
	if len(o.Remotes) == 0 {
		return r, nil
	}
	messages := newMessageCounter()
	for _, remote := range o.Remotes {
		r.neighbours = append(r.neighbours, newNeighbour(r, remote, messages))
	}
	r.node.OnAsk(relocateSubject, r.answerRelocate)
	r.node.OnAsk(quotaSubject, r.answerQuota)
	return r, errors.Join(o.Registerer.Register(messages), o.Registerer.Register(collector{r}))
}

// Run probes the neighbours and, while this node leads, relocates deferred messages. It returns when ctx ends.
func (r *Router) Run(ctx context.Context) {
	if len(r.neighbours) == 0 {
		return
	}
	var tasks sync.WaitGroup
	for _, n := range r.neighbours {
		defer n.client.CloseIdleConnections()
		tasks.Go(func() { n.followPolicy(ctx) })
		for _, e := range n.endpoints {
			tasks.Go(func() { n.probe(ctx, e) })
		}
	}
	tasks.Go(func() { r.watchHealth(ctx) })
	tasks.Go(func() { r.runRole(ctx) })
	tasks.Wait()
}

// Local returns the name of the local region.
func (r *Router) Local() string { return r.o.Region }

// HasNeighbours reports whether this node may store outboxes, whose names are then reserved.
func (r *Router) HasNeighbours() bool { return len(r.neighbours) > 0 }

// Neighbour returns a neighbour by its region, or an unknown_region error.
func (r *Router) Neighbour(region string) (*Neighbour, *errs.Error) {
	for _, n := range r.neighbours {
		if n.Region == region {
			return n, nil
		}
	}
	var names []string
	for _, n := range r.neighbours {
		names = append(names, n.Region)
	}
	return nil, errs.New(errs.UnknownRegion, "unknown region %.40q: this cluster is region %s, and its neighbours are: %s",
		region, r.o.Region, cmp.Or(strings.Join(names, ", "), "none"))
}

// Home is Neighbour for package server, which cannot name this package's types.
func (r *Router) Home(region string) (forward.Neighbour, *errs.Error) { return r.Neighbour(region) }

// Leaderless returns a flag that is set while this node has no leader, and may therefore have to hand publishes over.
func (r *Router) Leaderless() *atomic.Bool { return &r.leaderless }

// Isolated reports whether this node cannot reach a quorum.
func (r *Router) Isolated() bool { return r.isolated.Load() }

// AwaitElection returns when there is a leader, when the quorum is lost, or when ctx ends.
func (r *Router) AwaitElection(ctx context.Context) {
	for r.leaderless.Load() && !r.Isolated() {
		if !syncutil.Sleep(ctx, healthEvery/5) {
			return
		}
	}
}

func (r *Router) watchHealth(ctx context.Context) {
	changed, cancel := r.node.Watch(raft.WatchLeader, "")
	defer cancel()
	for {
		health := r.node.Status().Health
		r.isolated.Store(health == raft.NoQuorum)
		r.leaderless.Store(!r.o.Strict && (health == raft.NoQuorum || health == raft.Electing))
		if !await(ctx, changed, healthEvery) {
			return
		}
	}
}

// runRole runs the tasks of a leader or follower, anew for each term.
func (r *Router) runRole(ctx context.Context) {
	changed, cancel := r.node.Watch(raft.WatchLeader, "")
	defer cancel()
	for ctx.Err() == nil {
		term := r.node.Status().Term
		_, leading := r.node.Leading()
		tenure, end := context.WithCancel(ctx)
		var tasks sync.WaitGroup
		for _, n := range r.neighbours {
			tasks.Go(func() { n.keepPolicy(tenure, leading) })
			if leading {
				tasks.Go(func() { n.account(tenure) })
				tasks.Go(func() { n.relocate(tenure) })
			} else {
				tasks.Go(func() { n.relocateForLeader(tenure) })
			}
		}
		for await(ctx, changed, time.Second) {
			if _, l := r.node.Leading(); r.node.Status().Term != term || l != leading {
				break
			}
		}
		end()
		tasks.Wait()
	}
}

// propose applies a command. A result that refuses it is an error.
func (r *Router) propose(ctx context.Context, c proto.Command) (raft.Reply, error) {
	reply, err := r.node.Propose(ctx, raft.Proposal{Command: c.AppendTo(nil), Timeout: commandTimeout})
	if err == nil && reply.Code != errs.OK {
		err = errs.Of(reply.Code)
	}
	return reply, err
}

// await waits for a signal or for d, and reports false if ctx ends first.
func await(ctx context.Context, signal <-chan struct{}, d time.Duration) bool {
	select {
	case <-signal:
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
