package raft

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/rebuild"
	"tercet.dev/tercet/raft/internal/replica"
)

// ErrRepairPending matches the Err of a node that has stopped because its store or log is damaged, and that the next Start will try to
// repair. It needs Config.Repair.
var ErrRepairPending = errors.New("a repair is pending")

// errRepaired ends a start that has completed a repair. The node must be started again, because its identity may have changed.
var errRepaired = errors.New("the node was repaired")

// planRepair saves a repair plan if the node is stopping because of damage.
func (n *Node) planRepair() error {
	cause := n.Err()
	plan := rebuild.Diagnose(n.dir, cause)
	if plan == nil || !n.cfg.Repair || n.repairing {
		return nil
	}
	if n.replica == nil {
		plan.FoundAtStart()
	}
	if err := plan.Save(n.dir); err != nil {
		return fmt.Errorf("planning the repair: %w", err)
	}
	n.errMu.Lock()
	defer n.errMu.Unlock()
	n.err = fmt.Errorf("%w: %w", ErrRepairPending, cause)
	return nil
}

// rebuild carries out a repair plan. Meanwhile the node is connected to the other nodes, but does not take part in Raft.
func (n *Node) rebuild(ctx context.Context, plan *rebuild.Plan) error {
	n.repairing = true
	n.mesh.Start()
	return cmp.Or(rebuild.Run(ctx, n.rebuildOptions(), plan), errRepaired)
}

func (n *Node) rebuildOptions() rebuild.Options {
	log, store := n.storageOptions()
	log.OnFatal, store.OnFatal = nil, nil // during a repair, errors are returned instead of stopping the node
	return rebuild.Options{Dir: n.dir, Cluster: rebuildPeers{n}, WAL: log, Store: store, Checkpoint: n.storedCheckpoint,
		Patience: cmp.Or(n.cfg.test.repairPatience, rebuild.Patience), Logger: n.log}
}

// rebuildHint describes the members that are out of sync because of a rebuild. It is empty if there are none.
func rebuildHint(nodes []NodeStatus) string {
	var hints []string
	for _, node := range nodes {
		if node.RepairAttempts > 0 && !node.InSync {
			hints = append(hints, fmt.Sprintf("%s has left to repair damage (attempt %d)", node.ID, node.RepairAttempts))
		}
	}
	return strings.Join(hints, "; ")
}

// storedCheckpoint returns the last entry of the closed store, or zero if the store does not open.
func (n *Node) storedCheckpoint() divergence.Point {
	_, store := n.storageOptions()
	store.OnFatal, store.Peers = nil, n.payloadPeers()
	eng, err := engine.Open(store)
	if err != nil {
		return divergence.Point{}
	}
	defer eng.Close()
	return replica.Head(eng)
}

// listenAgain opens new listeners on the addresses of closed ones.
func listenAgain(closed []net.Listener) ([]net.Listener, error) {
	var open []net.Listener
	for _, old := range closed {
		l, err := net.Listen(old.Addr().Network(), old.Addr().String())
		if err != nil {
			closeAll(open)
			return nil, fmt.Errorf("listening for other nodes: %w", err)
		}
		open = append(open, l)
	}
	return open, nil
}

// sweepEvery is how often a node looks for damaged files that a repair set aside and that it may delete.
const sweepEvery = 10 * time.Second

// sweep deletes the files that repairs have set aside, while the node and at least one other are in sync.
func (n *Node) sweep() {
	for n.tasks.Sleep(context.Background(), sweepEvery) == nil {
		if set := n.replica.InSync(); len(set.Nodes) < 2 || !slices.Contains(set.Nodes, n.id) || n.replica.RaftLeader() == "" {
			continue
		}
		if len(n.replica.Engine.Integrity().DamagedPacks()) > 0 || len(divergences(n.Status().Nodes)) > 0 {
			continue // the old files may have the only copy
		}
		free, reserve := n.space()
		deleted, err := rebuild.Sweep(n.dir, n.now(), free < 2*reserve)
		if len(deleted) > 0 {
			n.log.Info("deleted the files that a repair had set aside", "directories", deleted)
		}
		if err != nil {
			n.log.Warn("cannot delete the files that a repair has set aside", "error", err)
		}
	}
}

// rebuildPeers implements rebuild.Cluster.
type rebuildPeers struct{ n *Node }

// Survey implements rebuild.Cluster.
func (c rebuildPeers) Survey(ctx context.Context) ([]rebuild.Peer, error) {
	n := c.n
	addrs := slices.Concat(n.directory.Addresses(n.cfg.Name), n.cfg.Join, n.dir.Identity.Via)
	for _, p := range n.cfg.Peers {
		addrs = append(addrs, p.Addr)
	}
	var peers []rebuild.Peer
	asked := map[string]bool{n.cfg.PeerAddr: true}
	for i := 0; i < len(addrs); i++ {
		addr := addrs[i]
		if asked[addr] {
			continue
		}
		asked[addr] = true
		a, err := n.ask(ctx, addr, introduction{Want: "history", Rebuild: n.dir.Repairs.Record().Rebuild})
		if err != nil || a.Cluster != n.dir.Identity.Cluster || slices.ContainsFunc(peers, func(p rebuild.Peer) bool { return p.ID == a.ID }) {
			continue
		}
		p := rebuild.Peer{ID: a.ID, Addr: addr, Members: a.Members, Lists: a.Applied.Listed,
			Voters: a.Voters, History: a.History}
		if _, listed := a.Members[a.LeaderID]; listed {
			p.Leader = a.LeaderID
		}
		peers, addrs = append(peers, p), slices.AppendSeq(addrs, maps.Values(a.Members))
	}
	if len(asked) == 1 {
		return nil, rebuild.ErrAlone
	}
	if !n.repairing {
		return peers, nil
	}
	table := make(map[peer.ID]string)
	for _, p := range peers {
		table[peerID(p.ID)] = p.Addr
	}
	n.mesh.SetPeers(table)
	return peers, nil
}

// Call implements rebuild.Cluster.
func (c rebuildPeers) Call(ctx context.Context, to rebuild.Peer, body []byte) ([]byte, error) {
	return c.call(ctx, to.ID, kindAsk, []byte{byte(len(rebuild.Subject))}, []byte(rebuild.Subject), body)
}

// replaceTimeout limits one request for a node's replacement.
const replaceTimeout = 10 * time.Second

// Replace implements rebuild.Cluster.
func (c rebuildPeers) Replace(ctx context.Context, leader rebuild.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, replaceTimeout)
	defer cancel()
	body, err := json.Marshal(adminRequest{"replace", c.n.cfg.Name})
	if err != nil {
		return err
	}
	raw, err := c.call(ctx, leader.ID, kindAdmin, body)
	if err != nil {
		return err
	}
	var reply adminReply
	if err := json.Unmarshal(raw, &reply); err != nil {
		return err
	}
	return reply.err()
}

// connectTimeout limits the wait for a connection during a repair.
const connectTimeout = 3 * time.Second

// call sends a request to another node. It limits the wait for a connection, but not the wait for the response, because that node may take
// long to export its snapshot.
func (c rebuildPeers) call(ctx context.Context, to proto.NodeID, kind peer.Kind, body ...[]byte) ([]byte, error) {
	link, err := c.n.mesh.Link(peerID(to), peer.Forward)
	if err != nil {
		return nil, err
	}
	connecting, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := link.Conn(connecting)
	if err != nil {
		return nil, err
	}
	return conn.Call(ctx, kind, 0, body...)
}
