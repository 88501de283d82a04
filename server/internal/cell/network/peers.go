package network

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

const (
	heartbeatEvery = 500 * time.Millisecond
	// heartbeatLate is how long a node may take to answer a heartbeat before it gets no more requests.
	heartbeatLate = time.Second
	redialEvery   = 200 * time.Millisecond
	// suspendedAfter is the gap between two passes of the connection loop that counts as a suspension.
	suspendedAfter = 3 * time.Second
)

// Status is what a node says about itself in heartbeats, in both directions.
type Status struct {
	Node      string `json:"node"`
	Version   string `json:"version"`
	ClusterID string `json:"clusterId"`
	Level     uint32 `json:"level"`
	// Serving is set if the cell serves messages, and Ready if the node has a leader.
	Serving  bool          `json:"serving"`
	Detached bool          `json:"detached"`
	Ready    bool          `json:"ready"`
	Leader   bool          `json:"leader"`
	Load     wire.CellLoad `json:"load"`
	// Nodes are the cell's members, which only a leader sends. Digests are the hashes of its shared tables.
	Nodes   []wire.CellNode   `json:"nodes,omitempty"`
	Digests map[string]uint64 `json:"digests,omitempty"`
	Stamps  map[string]Stamp  `json:"stamps,omitempty"`
	// RoutesIndex is a log index that the digest of the routes covers.
	RoutesIndex uint64 `json:"routesIndex,omitempty"`
	// Former is Member.Former of this node's cell. Versioned and MinLevel are those of the Installation.
	Former    []string `json:"former,omitempty"`
	Versioned bool     `json:"versioned,omitempty"`
	MinLevel  uint32   `json:"minLevel,omitempty"`
	// Reaches has the IDs of the clusters that answer this node's heartbeats.
	Reaches []string `json:"reaches"`
	// Caller, in a reply, has the cluster ID on record for the calling cell, and then its former ones.
	Caller []string `json:"caller,omitempty"`

	at time.Time
}

// peer is the connection to one node of another cell.
type peer struct {
	cell    route.Cell
	address string
	stop    context.CancelFunc
	// live is nil unless the node answers heartbeats.
	live atomic.Pointer[livePeer]
	// tried is the uptime at which the last heartbeat that was answered, or connection that failed, began.
	tried atomic.Int64
	// warned is set once the log says that the node's level is too low. Only keep uses it.
	warned bool
}

type livePeer struct {
	client *link.Client
	status *Status
}

type peers struct {
	byCell atomic.Pointer[map[route.Cell][]*peer]
	// tried wakes the connection loop while requests wait for contact.
	tried chan struct{}

	mu sync.Mutex
	// heard has the last status of each cell's leader. It may come from a node whose address is not known yet.
	heard     map[route.Cell]*Status
	unchanged map[copyOf]sighting
	// cursors has, by cluster ID, the log index up to which this node has seen a cell's routes.
	cursors map[string]uint64
}

// Members returns the members of this node's cell.
func (n *Network) Members() (nodes []wire.CellNode, clusterID string) {
	s := n.node.Status()
	for _, m := range s.Nodes {
		nodes = append(nodes, wire.CellNode{ID: m.ID, Zone: m.Zone, HTTP: m.HTTP, Peer: m.Peer})
	}
	return nodes, s.ClusterID
}

// Status returns this node's current status.
func (n *Network) Status() *Status {
	s, v := n.node.Status(), n.View()
	own := &Status{Node: s.ID, Version: s.Version, ClusterID: s.ClusterID, Level: n.Level(), Serving: v.Is(Serving), Detached: v.Isolated(),
		Ready: n.ready() == nil, Leader: s.Role == raft.Leader, Load: *n.load.Load(), at: time.Now(),
		RoutesIndex: v.routesIndex, Versioned: v.Versioned, MinLevel: v.MinLevel, Reaches: []string{}}
	for _, m := range v.Cells {
		if n.pick(m.ID) != nil {
			own.Reaches = append(own.Reaches, m.ClusterID)
		}
	}
	own.Stamps, own.Digests = n.copies.summary()
	own.Digests[RoutesTable] = v.routesDigest
	if m := v.Member(v.Self); m != nil {
		own.Former = m.Former
	}
	if own.Leader {
		own.Nodes, _ = n.Members()
	}
	return own
}

// connect keeps a connection to every node of the other cells, and measures this node's load, until ctx ends.
func (n *Network) connect(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	tick := time.NewTicker(heartbeatEvery)
	defer tick.Stop()
	// resumed is the uptime since which this loop has run and dialled without a gap.
	resumed := n.uptime()
	// settled is set once every node has been tried since then. Those that join later know nothing new.
	settled := false
	var all []*peer
	for lastPass := resumed; ; {
		v, old := n.View(), *n.peers.byCell.Load()
		byCell := map[route.Cell][]*peer{}
		for _, m := range v.Cells {
			for _, node := range m.Nodes {
				if m.ID == v.Self || v.Isolated() || node.Peer == "" {
					continue
				}
				if i := slices.IndexFunc(old[m.ID], func(p *peer) bool { return p.address == node.Peer }); i >= 0 {
					byCell[m.ID] = append(byCell[m.ID], old[m.ID][i])
					continue
				}
				ctx, stop := context.WithCancel(ctx)
				p := &peer{cell: m.ID, address: node.Peer, stop: stop}
				byCell[m.ID] = append(byCell[m.ID], p)
				running.Go(func() { n.keep(ctx, v.identity, m, p) })
			}
		}
		n.peers.byCell.Store(&byCell)
		for _, p := range all {
			if !slices.Contains(byCell[p.cell], p) {
				p.stop()
			}
		}
		all = slices.Concat(slices.Collect(maps.Values(byCell))...)
		now := n.uptime()
		if v.Isolated() || now-lastPass > suspendedAfter {
			resumed, settled = now, false
		} else if settled || !slices.ContainsFunc(all, func(p *peer) bool { return p.tried.Load() < int64(resumed) }) {
			settled = v.Loaded
			n.informedUntil.Store(int64(now + suspendedAfter))
		} else {
			n.informedUntil.Store(0)
		}
		lastPass = now
		select {
		case <-v.Changed:
		case <-n.peers.tried:
		case <-tick.C:
			n.watchCopies(v)
			n.followClusterID()
			n.load.Store(new(n.meter.read(n.node, n.o.Dir)))
		case <-ctx.Done():
			return
		}
	}
}

// noteTried records that an attempt to reach a node, which began at that uptime, has had its result.
func (n *Network) noteTried(p *peer, began time.Duration) {
	p.tried.Store(max(p.tried.Load(), int64(began)))
	if int64(n.uptime()) > n.informedUntil.Load() {
		syncutil.Signal(n.peers.tried)
	}
}

// keep connects to one node again and again, until ctx ends.
func (n *Network) keep(ctx context.Context, identity *link.Identity, m *Member, p *peer) {
	failing := false
	for {
		dialled := n.uptime()
		client, err := identity.Dial(ctx, p.address, link.Key(m.Key))
		for err == nil {
			began := n.uptime()
			if err = n.heartbeat(ctx, p, client); err == nil {
				failing = false
				n.noteTried(p, began)
				select {
				case <-time.After(heartbeatEvery):
				case <-client.Done():
				case <-ctx.Done():
				}
			}
		}
		// One broken connection does not show that a node is down: it also closes a handshake that is slow.
		if failing || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, syscall.ECONNREFUSED) {
			n.noteTried(p, dialled)
		}
		p.live.Store(nil)
		if client != nil {
			client.Close()
		}
		if !failing && ctx.Err() == nil {
			failing = true
			n.log.Info("no connection to a node of another cell", "cell", m.ID, "address", p.address, "error", err)
		}
		if !syncutil.Sleep(ctx, redialEvery) {
			return
		}
	}
}

// heartbeat exchanges statuses with a node.
func (n *Network) heartbeat(ctx context.Context, p *peer, client *link.Client) error {
	own, last := encode(n.Status()), p.live.Load()
	// On a busy node, the timer may run after the answer has been stored.
	late := time.AfterFunc(heartbeatLate, func() { p.live.CompareAndSwap(last, nil) })
	s, err := decode[*Status](decodeReply(client.Call(ctx, nil, methodHeartbeat, own)))
	late.Stop()
	if errs.CodeOf(err) == errs.Forbidden {
		n.retire(err)
	}
	v := n.View()
	m := v.Member(p.cell)
	if err != nil || m == nil {
		return err
	}
	if err := checkLevel(m, s); err != nil {
		if !p.warned {
			n.log.Warn("another cell counts as down", "address", p.address, "error", err)
		}
		p.warned = true
		return err
	}
	n.hear(m, s)
	if s.ClusterID == m.ClusterID && s.Serving && v.Self != route.Root {
		if err := n.catchUp(ctx, m, s, client); err != nil {
			return err
		}
	}
	p.live.Store(&livePeer{client, s})
	return nil
}

// catchUp acts on what a node of another cell knows and this one does not.
func (n *Network) catchUp(ctx context.Context, m *Member, s *Status, client *link.Client) error {
	v := n.View()
	if len(s.Caller) > 0 && s.Caller[0] != v.clusterID {
		// Records that 0.3.0 wrote list no former clusters, so the root's leader is believed. Any other
		// node may lag, and so does a restored root that names one of this cell's predecessors.
		self := v.Member(v.Self)
		if m.ID == route.Root && s.Leader && s.Ready && self != nil && len(self.Former) == 0 && len(m.Former) == 0 && self.State != wire.CellJoining {
			n.retire(errs.New(errs.Forbidden, "cell %d has been replaced by cluster %s", v.Self, s.Caller[0]))
		}
		return nil
	}
	if err := n.pullCopies(ctx, m.ID, s, client); err != nil {
		return err
	}
	if s.Digests[RoutesTable] == v.routesDigest {
		n.peers.advance(m.ClusterID, s.RoutesIndex)
		return nil
	}
	return n.pullRoutes(m, s.RoutesIndex, func(q proto.Query) (proto.Answer, error) {
		return decode[proto.Answer](decodeReply(client.Call(ctx, nil, methodQuery, proto.AppendQuery(codec.AppendBool(nil, true), &q))))
	})
}

// hear records the status of a cell's leader.
func (n *Network) hear(m *Member, s *Status) {
	s.at = time.Now()
	if s.Leader && !s.Detached && !m.Replaced(s.ClusterID) {
		n.peers.mu.Lock()
		defer n.peers.mu.Unlock()
		n.peers.heard[m.ID] = s
	}
}

// Leader returns the recent status of a cell's leader, or nil.
func (n *Network) Leader(cell route.Cell) *Status {
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	if s := n.peers.heard[cell]; s != nil && time.Since(s.at) < heartbeatEvery+heartbeatLate {
		return s
	}
	return nil
}

// Statuses returns the statuses of the nodes of another cell that answer heartbeats.
func (n *Network) Statuses(cell route.Cell) (all []*Status) {
	m := n.View().Member(cell)
	for _, p := range (*n.peers.byCell.Load())[cell] {
		if l := p.live.Load(); l != nil && m != nil && l.status.ClusterID == m.ClusterID {
			all = append(all, l.status)
		}
	}
	return all
}

var askStatus = Subject[[]byte, *Status]{Name: "cell status", Timeout: heartbeatEvery}

// AllStatuses is Statuses for any cell. The members of this node's own cell are asked.
func (n *Network) AllStatuses(ctx context.Context, cell route.Cell) []*Status {
	if cell != n.View().Self {
		return n.Statuses(cell)
	}
	all, _ := askStatus.AskMembers(ctx, n, nil)
	return all
}

// pick returns the best node of another cell: its leader, or else one that has a leader, or else any. It is nil if none answers.
func (n *Network) pick(cell route.Cell) (best *livePeer) {
	m, bestRank := n.View().Member(cell), 0
	for _, p := range (*n.peers.byCell.Load())[cell] {
		l := p.live.Load()
		if l == nil || m == nil || l.status.ClusterID != m.ClusterID || l.status.Detached || Signalled(l.client.Done()) {
			continue
		}
		rank := 1
		if l.status.Ready {
			rank = 2
			if l.status.Leader {
				rank = 3
			}
		}
		if rank > bestRank {
			best, bestRank = l, rank
		}
	}
	return best
}

// Up reports whether a cell is expected to serve a request now.
func (n *Network) Up(cell route.Cell) bool {
	v := n.View()
	if cell == v.Self {
		return v.Is(Serving) && n.ready() == nil
	}
	l := n.pick(cell)
	return l != nil && l.status.Ready && v.Member(cell).State != wire.CellJoining
}

// Runs reports whether the cluster in a cell's record answers this node or any other that this one reaches,
// or sends it heartbeats.
func (n *Network) Runs(ctx context.Context, m *Member) bool {
	v, began := n.View(), time.Now()
	if slices.ContainsFunc(n.Probe(ctx, m), func(s *Status) bool { return s.ClusterID == m.ClusterID }) {
		return true
	}
	for s := n.Leader(m.ID); s != nil && s.ClusterID == m.ClusterID && syncutil.Sleep(ctx, retryEvery); s = n.Leader(m.ID) {
		if s.at.Sub(began) > retryEvery { // an earlier one may have been in transit when the cell stopped
			return true
		}
	}
	witnesses, _ := Each(route.Without(v.IDs(), m.ID), func(cell route.Cell) ([]*Status, error) {
		if cell != v.Self { // a heartbeat may be from before the cell stopped
			if current := n.Probe(ctx, v.Member(cell)); len(current) > 0 {
				return current, nil
			}
		}
		return n.AllStatuses(ctx, cell), nil
	})
	return ctx.Err() != nil || slices.ContainsFunc(slices.Concat(witnesses...), func(s *Status) bool { return slices.Contains(s.Reaches, m.ClusterID) })
}

// Probe returns the statuses of the nodes that answer at a cell's recorded addresses.
func (n *Network) Probe(ctx context.Context, m *Member) []*Status {
	all, _ := Collect(m.Nodes, func(node wire.CellNode) (*Status, error) {
		client, err := n.View().identity.Dial(ctx, node.Peer, link.Key(m.Key))
		if err != nil {
			return nil, err
		}
		defer client.Close()
		return decode[*Status](decodeReply(client.Call(ctx, nil, methodHeartbeat, []byte("{}"))))
	})
	return all
}
