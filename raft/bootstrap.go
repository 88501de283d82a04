package raft

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/replica"
	"tercet.dev/tercet/raft/internal/transport"
	"tercet.dev/tercet/raft/repairlog"
)

// How a node with an empty data directory enters a cluster (decision 7).
//
// Bootstrap. Every node in Peers polls the others until it knows all their identities. That view is then frozen: the node reports it
// to the others and bootstraps with no other, restarting only if a peer turns out to have been wiped. It bootstraps once all others
// have reported the same view, so all use the same configuration. A node that finds a peer already bootstrapped adopts that
// configuration if it is listed in it, or, if the cluster is already running, receives the log from the leader. If its name is listed
// with another incarnation, it is a wiped member. So no two nodes bootstrap with different configurations, and none bootstraps alone.
//
// Joining. A node polls the members until the leader has admitted it (see members.go). A node that meant to bootstrap but finds a
// cluster without it, as after a replacement, does the same.

// kindIntroduce is the frame kind of a bootstrap or join request (an introduction), sent between nodes that share no cluster yet.
const kindIntroduce = peer.KindUser + 48

// introduceEvery is how often a bootstrapping node polls its peers.
const introduceEvery = 100 * time.Millisecond

// joinEvery is how often a node asks the members to admit it to the cluster.
const joinEvery = 500 * time.Millisecond

// introduction is the bootstrap or join request that a node sends before it is in a cluster, and also the response.
type introduction struct {
	// Want is the request's purpose: "found" (bootstrap), "join", "membership" or "history".
	Want string       `json:"want,omitempty"`
	ID   proto.NodeID `json:"id"`
	Zone string       `json:"zone"`
	Addr string       `json:"addr"`
	// Level is the highest feature level that the node's release supports.
	Level *uint32 `json:"level,omitempty"`
	// View maps the names of the bootstrap peers to their identities, once all are known.
	View map[string]proto.NodeID `json:"view,omitempty"`

	// Bootstrapped is set if the responding node is part of a cluster. Members is then its configuration, and Leader the address of the
	// leader that it knows.
	Bootstrapped bool                    `json:"founded,omitempty"`
	Cluster      string                  `json:"cluster,omitempty"`
	Members      map[proto.NodeID]string `json:"members,omitempty"`
	Leader       string                  `json:"leader,omitempty"`
	LeaderID     proto.NodeID            `json:"leaderId,omitempty"`
	// Founding is set if the responding node's log has only its first entry, so that Members are the founders.
	Founding bool `json:"founding,omitempty"`
	// Admitted is set in a response if the requesting node is a member of the cluster.
	Admitted bool `json:"admitted,omitempty"`
	// Applied says whether the answering node's applied configuration lists the asking node.
	Applied membership `json:"applied,omitzero"`
	// Known is set in a response to the ID of a member that has the requesting node's name but another data directory (incarnation).
	Known proto.NodeID `json:"known,omitempty"`
	// Taken is set in a response to the ID of a member that runs at the requesting node's address.
	Taken proto.NodeID `json:"taken,omitempty"`
	// NeedLevel is the cluster's feature level, set if the requesting node's release is too old for it.
	NeedLevel uint32 `json:"needLevel,omitempty"`
	// Source tells releases up to 0.11.0 that the responding node serves snapshots to nodes that rebuild their store.
	Source bool `json:"source,omitempty"`
	// Voters are the voters among Members.
	Voters []proto.NodeID `json:"voters,omitempty"`
	// Leaving is set if the responding node is about to stop.
	Leaving bool `json:"leaving,omitempty"`
	// History answers "history" with the responding node's term boundaries and last applied entry.
	History []divergence.Point `json:"history,omitempty"`
	// Committed is the index that a snapshot for the requesting node must include.
	Committed uint64 `json:"committed,omitempty"`
	// Diverged is the reason for which the requesting node has stopped as diverged.
	Diverged string `json:"diverged,omitempty"`
	// Rebuild is set by a node that is being rebuilt, and so sends no status messages.
	Rebuild repairlog.Rebuild `json:"rebuild,omitzero"`
}

// bootstrapView holds the peer identities that a node has collected during bootstrap.
type bootstrapView struct {
	mu sync.Mutex
	// ids holds the identities seen so far, by name. frozen is set once all are known.
	ids    map[string]proto.NodeID
	frozen bool
}

// view returns the bootstrap peers' identities if all are known.
func (f *bootstrapView) view() map[string]proto.NodeID {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.frozen {
		return nil
	}
	return maps.Clone(f.ids)
}

// saw records a peer's identity. names is the number of bootstrap peers; the set is final once all are known.
func (f *bootstrapView) saw(id proto.NodeID, names int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.frozen {
		return
	}
	f.ids[datadir.NameOf(id)] = id
	f.frozen = len(f.ids) == names
}

// introduce handles another node's bootstrap or join request.
func (n *Node) introduce(_ context.Context, from peer.Remote, body []byte) ([]byte, error) {
	var q introduction
	if err := json.Unmarshal(body, &q); err != nil || q.ID != proto.NodeID(from.ID) {
		return nil, codec.ErrMalformed
	}
	if n.repairing {
		return nil, errors.New("the node is being repaired")
	}
	level := n.levelMax()
	a := introduction{ID: n.id, Zone: n.cfg.Zone, Addr: n.cfg.PeerAddr, Level: &level, Source: true}
	config := n.replica.Configuration()
	if len(config.Servers) == 0 {
		if f := n.currentBootstrap(); f != nil {
			if q.Want == "found" && n.checkRelease(&q) == nil && slices.ContainsFunc(n.cfg.Peers, func(p Peer) bool { return p.Name == datadir.NameOf(q.ID) }) {
				n.directory.PutLevel(q.ID, q.Level)
				f.saw(q.ID, len(n.cfg.Peers))
			}
			a.View = f.view()
		}
		return json.Marshal(a)
	}
	a.Bootstrapped, a.Founding, a.Applied = true, n.replica.Log.Last() == 1, n.appliedMembership(q.ID)
	if id := n.clusterID.Load(); id != nil {
		a.Cluster = *id
	}
	a.Voters, a.Leaving = n.replica.Voters(), n.leaving.Load() || n.draining.Load() || n.Err() != nil
	if from.Cluster == a.Cluster && q.Want == "history" {
		a.History = append(n.replica.History.Boundaries(), replica.Head(n.replica.Engine))
		n.replica.CheckpointThrough(q.Committed)
	}
	if from.Cluster == a.Cluster && q.Diverged != "" {
		n.log.Error("a member has diverged and stopped", "member", q.ID, "reason", q.Diverged)
		n.directory.PutDiverged(q.ID, q.Diverged, n.now())
	}
	if from.Cluster == a.Cluster && q.Rebuild.Attempts > 0 {
		n.directory.PutRebuild(q.ID, q.Rebuild)
	}
	a.Members = make(map[proto.NodeID]string, len(config.Servers))
	for _, s := range config.Servers {
		id := proto.NodeID(s.ID)
		a.Members[id] = n.addressOf(s)
		switch {
		case id == q.ID:
			// A joining node stops asking once it is admitted, so report only a committed configuration: an uncommitted one may be lost.
			a.Admitted = q.Want == "found" || n.isAppliedMember(id)
		case datadir.NameOf(id) == datadir.NameOf(q.ID):
			a.Known = id
		case a.Members[id] == q.Addr && (id == n.id || n.mesh.Connected(peerID(id))):
			a.Taken = id
		}
	}
	if n.ready.Load() {
		addr, id := n.replica.Raft.LeaderWithID()
		a.Leader, a.LeaderID = string(addr), proto.NodeID(id)
		switch {
		case q.Level == nil || q.Want != "join":
		case n.tooOld(*q.Level):
			a.NeedLevel = n.replica.Engine.Level()
		}
		if q.Want == "join" && !a.Admitted && a.Taken == "" && a.NeedLevel == 0 && validName(datadir.NameOf(q.ID)) {
			n.joinersMu.Lock()
			if _, known := n.joiners[datadir.NameOf(q.ID)]; known || len(n.joiners) < 64 {
				n.joiners[datadir.NameOf(q.ID)] = joiner{id: q.ID, addr: q.Addr, at: n.now()}
			}
			n.joinersMu.Unlock()
			n.directory.Put(directory.Status{ID: q.ID, Zone: q.Zone, Peer: q.Addr, Level: q.Level}, n.now())
		}
	}
	return json.Marshal(a)
}

// ask sends a bootstrap or join request to the node at addr.
func (n *Node) ask(ctx context.Context, addr string, q introduction) (introduction, error) {
	q.ID, q.Zone, q.Addr, q.Level = n.id, n.cfg.Zone, n.cfg.PeerAddr, cmp.Or(q.Level, new(n.levelMax()))
	body, err := json.Marshal(q)
	if err != nil {
		return introduction{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	remote, raw, err := n.mesh.Introduce(ctx, addr, kindIntroduce, body)
	if refusal, ok := errors.AsType[*peer.RefusedError](err); ok && refusal.Code == peer.RefusedPlaintext {
		return introduction{}, &StartError{Kind: ErrRefused, Remedy: certificateRemedy(n.cfg.Name),
			Message: fmt.Sprintf("the node at %s requires TLS between nodes, and %s has neither a certificate nor a join token", addr, n.cfg.Name)}
	}
	if err != nil {
		return introduction{}, err
	}
	var a introduction
	if err := json.Unmarshal(raw, &a); err != nil || a.ID != proto.NodeID(remote.ID) {
		return introduction{}, codec.ErrMalformed
	}
	return a, n.checkRelease(&a)
}

// certificateRemedy tells a node without TLS how to enter a cluster that requires it.
func certificateRemedy(name string) string {
	return fmt.Sprintf("run: %s, and start this node with that --peer-token and --join; "+
		"a member that has lost its disk first needs: %s; "+
		"a new cluster needs its founding token on every node, and one with your own CA needs --peer-tls-cert, --peer-tls-key and --peer-tls-ca",
		shell.Command("tercet cluster token create %s --server URL", name), shell.Command("tercet cluster replace %s --server URL", name))
}

// enterCluster bootstraps or joins a cluster if the node's log is empty. Otherwise it only completes an interrupted join.
func (n *Node) enterCluster(ctx context.Context) error {
	entries, term, err := n.replica.Stored()
	if err != nil {
		return err
	}
	var others []string
	for _, p := range n.cfg.Peers {
		if p.Name != n.cfg.Name {
			others = append(others, p.Addr)
		}
	}
	if entries && term == 0 && n.dir.Identity.Cluster != "" {
		return &StartError{Kind: ErrDamaged, Message: "the write-ahead log is missing", Remedy: datadir.ReplaceRemedy(n.cfg.Name)}
	}
	// A term without entries or a cluster ID is left by an interrupted bootstrap. Raft has never run then, so the node counts as empty.
	if entries || term > 0 && n.dir.Identity.Cluster != "" {
		if members := slices.Concat(others, n.cfg.Join, n.dir.Identity.Via); n.dir.Identity.Joins && n.dir.Identity.Cluster == "" && len(members) > 0 {
			// An interrupted join left the first log entries but no cluster ID. Ask for admission again to learn it: without the ID, this
			// node would reject a leader that those entries do not list.
			return n.join(ctx, members)
		}
		n.warnOfIgnoredPeers()
		return nil
	}
	switch {
	case n.dir.Identity.Cluster != "":
		return &StartError{Kind: ErrWiped, Message: fmt.Sprintf("%s belongs to cluster %s and holds no log", n.cfg.Dir, n.dir.Identity.Cluster),
			Remedy: datadir.ReplaceRemedy(n.cfg.Name)}
	case n.dir.Identity.Replaces != "":
		return n.join(ctx, slices.Concat(others, n.cfg.Join, n.dir.Identity.Via))
	case len(n.cfg.Join) > 0:
		return n.join(ctx, n.cfg.Join)
	case n.dir.Identity.Joins && len(others) == 0:
		return &StartError{Kind: ErrRefused, Message: fmt.Sprintf("%s has not been admitted to a cluster yet", n.cfg.Name),
			Remedy: "start it with --join, or with a new directory to bootstrap a new cluster"}
	case len(others) > 0:
		config, err := n.agreeOnPeers(ctx)
		if errors.Is(err, errBootstrapped) {
			return n.join(ctx, others)
		}
		if err != nil {
			return err
		}
		// A founder must not wait for admission after a restart: the cluster may need its vote first.
		if err := n.setJoins(false); err != nil {
			return err
		}
		n.founder = true
		return n.replica.Bootstrap(config)
	default:
		n.founder = true
		return n.bootstrapAlone(ctx)
	}
}

// Founder reports whether this start of the node has bootstrapped its cluster.
func (n *Node) Founder() bool { return n.founder }

// configurationOf builds the bootstrap configuration from the peers' identities, sorted by name so that it is identical on all peers.
func (n *Node) configurationOf(view map[string]proto.NodeID) hraft.Configuration {
	peers := slices.Clone(n.cfg.Peers)
	slices.SortFunc(peers, func(a, b Peer) int {
		if a.Name < b.Name {
			return -1
		}
		return 1
	})
	var c hraft.Configuration
	for _, p := range peers {
		c.Servers = append(c.Servers, hraft.Server{ID: hraft.ServerID(view[p.Name]), Address: hraft.ServerAddress(p.Addr)})
	}
	return c
}

func (n *Node) currentBootstrap() *bootstrapView { return n.bootstrapping.Load() }

// errBootstrapped means that the other peers already form a cluster. Its members may have changed since, so this node's bootstrap
// configuration may not match the first entry of their log, and it must join instead.
var errBootstrapped = errors.New("the cluster was bootstrapped without this node")

// agreeOnPeers polls the peers until all agree on each other's identities, and returns the bootstrap configuration.
func (n *Node) agreeOnPeers(ctx context.Context) (hraft.Configuration, error) {
	begin := func() *bootstrapView {
		f := &bootstrapView{ids: make(map[string]proto.NodeID)}
		f.saw(n.id, len(n.cfg.Peers))
		n.bootstrapping.Store(f)
		return f
	}
	f := begin()
	t := time.NewTicker(introduceEvery)
	defer t.Stop()
	for {
		agreed := 0
		missing := ""
		var why error
		var silent []string
	round:
		for _, p := range n.cfg.Peers {
			if p.Name == n.cfg.Name {
				continue
			}
			a, err := n.ask(ctx, p.Addr, introduction{Want: "found", View: f.view()})
			if errors.Is(err, ErrRefused) {
				return hraft.Configuration{}, err
			}
			if err != nil {
				missing, why = p.Name, err
				silent = append(silent, fmt.Sprintf("%s at %s (%v)", p.Name, p.Addr, err))
				continue
			}
			if datadir.NameOf(a.ID) != p.Name {
				return hraft.Configuration{}, &StartError{Kind: ErrRefused,
					Message: fmt.Sprintf("the node at %s is %s, and --peers says %s", p.Addr, datadir.NameOf(a.ID), p.Name), Remedy: "check --peers"}
			}
			n.directory.Put(directory.Status{ID: a.ID, Zone: a.Zone, Peer: a.Addr}, n.now())
			switch {
			case a.Bootstrapped && a.Admitted && a.Cluster == "" && (a.Founding || !n.dir.Identity.Joins):
				return n.adoptConfiguration(a)
			case a.Bootstrapped && a.Known != "" && !n.superseded(ctx, a):
				return hraft.Configuration{}, n.wiped(a)
			case a.Bootstrapped:
				return hraft.Configuration{}, errBootstrapped
			case f.view() != nil && f.view()[p.Name] != a.ID:
				// The peer's data directory was wiped, so collect the peers' identities again. Discarding them between polling rounds is
				// safe, because a node bootstraps only on the responses of a single round. For two nodes to bootstrap differently, each
				// would have to respond to the other before its own round began, which is impossible.
				f = begin()
				break round
			}
			n.directory.PutLevel(a.ID, a.Level)
			f.saw(a.ID, len(n.cfg.Peers))
			if view := f.view(); view != nil {
				// Add the peers to the peer table now: the first one to bootstrap connects at once, and must not be rejected as unknown.
				n.mesh.SetPeers(transport.Peers(n.configurationOf(view)))
				if maps.Equal(view, a.View) {
					agreed++
				}
			}
		}
		if view := f.view(); view != nil && agreed == len(n.cfg.Peers)-1 {
			return n.configurationOf(view), nil
		}
		if missing != "" {
			n.logEvery("founding", "waiting for all --peers to bootstrap the cluster", "missing", missing, "error", why)
			n.reportWaiting("the cluster cannot bootstrap: %s is waiting for %s", n.cfg.Name, strings.Join(silent, " and "))
		}
		select {
		case <-ctx.Done():
			return hraft.Configuration{}, fmt.Errorf("waiting for all --peers to bootstrap the cluster: %w", context.Cause(ctx))
		case <-n.tasks.Done():
			return hraft.Configuration{}, ErrClosed
		case <-t.C:
		}
	}
}

func (n *Node) reportWaiting(format string, args ...any) {
	if n.cfg.Waiting != nil {
		n.cfg.Waiting(fmt.Sprintf(format, args...))
	}
}

// adoptConfiguration returns the configuration of a peer that has already bootstrapped, after checking it against Peers.
func (n *Node) adoptConfiguration(a introduction) (hraft.Configuration, error) {
	view := make(map[string]proto.NodeID)
	for id := range a.Members {
		view[datadir.NameOf(id)] = id
	}
	same := len(view) == len(n.cfg.Peers)
	for _, p := range n.cfg.Peers {
		id, ok := view[p.Name]
		same = same && ok && a.Members[id] == p.Addr
	}
	if !same {
		return hraft.Configuration{}, &StartError{Kind: ErrRefused, Message: "the cluster was bootstrapped with a different --peers list",
			Remedy: "make --peers the same on all nodes"}
	}
	return n.configurationOf(view), nil
}

// wiped returns the start error for a node whose name belongs to a cluster member with another data directory, as after a wiped disk.
func (n *Node) wiped(a introduction) error {
	return &StartError{Kind: ErrWiped,
		Message: fmt.Sprintf("%s is empty, but %s is already a member, as %s", n.cfg.Dir, n.cfg.Name, a.Known),
		Remedy:  datadir.ReplaceRemedy(n.cfg.Name)}
}

// superseded reports whether another node has applied a later configuration than that of a response,
// and lists no other incarnation of this node. A member that lags, or replays the log after joining,
// still lists nodes that have been replaced.
func (n *Node) superseded(ctx context.Context, old introduction) bool {
	addrs := slices.Concat(slices.Collect(maps.Values(old.Members)), n.cfg.Join, []string{old.Leader})
	for _, p := range n.cfg.Peers {
		addrs = append(addrs, p.Addr)
	}
	slices.Sort(addrs)
	return slices.ContainsFunc(slices.Compact(addrs), func(addr string) bool {
		if addr == "" || addr == n.cfg.PeerAddr {
			return false
		}
		a, err := n.ask(ctx, addr, introduction{Want: "membership"})
		return err == nil && a.Applied.Index > old.Applied.Index && a.Known == ""
	})
}

func (n *Node) setJoins(joins bool) error {
	ident := n.dir.Identity
	if ident.Joins == joins {
		return nil
	}
	ident.Joins = joins
	return n.dir.SetIdentity(ident)
}

// join polls the members at these addresses until this node is admitted.
func (n *Node) join(ctx context.Context, members []string) error {
	if err := n.setJoins(true); err != nil {
		return err
	}
	level := n.levelMax()
	t := time.NewTicker(joinEvery)
	defer t.Stop()
	var last error
	for {
		asked := make(map[string]bool)
		queue := slices.Clone(members)
		for len(queue) > 0 {
			addr := queue[0]
			queue = queue[1:]
			if asked[addr] {
				continue
			}
			asked[addr] = true
			a, err := n.askToJoin(ctx, addr)
			if errors.Is(err, ErrRefused) {
				return err
			}
			if err != nil {
				last = err
				continue
			}
			n.directory.Put(directory.Status{ID: a.ID, Zone: a.Zone, Peer: a.Addr, Level: a.Level}, n.now())
			if a.NeedLevel != 0 {
				return &StartError{Kind: ErrRefused, Message: fmt.Sprintf("the cluster is at feature level %d, and this release supports up to %d", a.NeedLevel, level),
					Remedy: sameRelease}
			}
			if a.Admitted {
				n.admitted(a)
				return nil
			}
			// A member has this node's name but another incarnation, so this node's data directory was wiped. The exception is the
			// incarnation that a repair replaced, which a lagging member may still list.
			if a.Known != "" && a.Known != n.dir.Identity.Replaces && !n.superseded(ctx, a) {
				return n.wiped(a)
			}
			last = fmt.Errorf("this node has not been added yet: run %s", shell.Command("tercet cluster add %s --server URL", n.cfg.Name))
			if a.Taken != "" {
				last = fmt.Errorf("%s has the address %s: start this node with another --peer address", datadir.NameOf(a.Taken), n.cfg.PeerAddr)
			}
			if a.Leader != "" {
				queue = append(queue, a.Leader)
			}
		}
		n.logEvery("join", "waiting for admission", "why", last)
		n.reportWaiting("%s is waiting for admission to the cluster: %v", n.cfg.Name, last)
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for admission: %w (%w)", context.Cause(ctx), last)
		case <-n.tasks.Done():
			return ErrClosed
		case <-t.C:
		}
	}
}

// admitted adopts the cluster ID and the peer addresses from the response that confirmed admission.
func (n *Node) admitted(a introduction) {
	n.mesh.SetCluster(a.Cluster)
	if a.Applied.Listed {
		n.listedAt = a.Applied.Index
	}
	peers := make(map[peer.ID]string, len(a.Members))
	for id, addr := range a.Members {
		peers[peerID(id)] = addr
	}
	n.mesh.SetPeers(peers)
	n.log.Info("admitted", "cluster", a.Cluster)
}
