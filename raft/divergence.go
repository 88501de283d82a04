package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/replica"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// This file connects package divergence to the other nodes, and stops a node that has diverged.

// divergedError is the reason for which a node counts as diverged.
type divergedError struct{ error }

func (n *Node) divergedError(reason error) error {
	return &StartError{Kind: ErrDamaged, Message: n.cfg.Name + " has diverged from its cluster",
		Cause: divergedError{reason}, Remedy: datadir.DivergedRemedy}
}

// stopDiverged stops the node for good.
func (n *Node) stopDiverged(reason error) {
	if n.Err() == nil {
		n.fatal(n.divergedError(reason))
	}
}

// recordDivergence runs while a node closes. If it has diverged, it records that for later starts,
// and tells the other members, who raise the alert.
func (n *Node) recordDivergence() error {
	reason, diverged := errors.AsType[divergedError](n.Err())
	if !diverged {
		return nil
	}
	err := smallfile.Write(n.dir.FS, n.dir.Join(datadir.DivergedName), []byte(reason.Error()+"\n"))
	n.askMembers(context.Background(), introduction{Want: "membership", Diverged: reason.Error()})
	return err
}

func (n *Node) checkNotDiverged() error {
	switch reason, err := smallfile.Read(n.dir.FS, n.dir.Join(datadir.DivergedName)); {
	case err == nil:
		return n.divergedError(errors.New(strings.TrimSpace(string(reason))))
	case errors.Is(err, disk.ErrNotExist):
		return nil
	default:
		return err
	}
}

// askMembers sends an introduction to all other members at once, and returns their responses.
func (n *Node) askMembers(ctx context.Context, q introduction) (answers []introduction) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for id, addr := range n.mesh.Peers() {
		wg.Go(func() {
			if a, err := n.ask(ctx, addr, q); err == nil && peerID(a.ID) == id && a.Cluster == n.mesh.Cluster() {
				mu.Lock()
				defer mu.Unlock()
				answers = append(answers, a)
			}
		})
	}
	wg.Wait()
	return answers
}

// compare checks a member's points, and returns an error if a majority now contradicts this node.
func (n *Node) compare(member proto.NodeID, points []divergence.Point) error {
	n.evidence.Compare(member, n.replica.Points(), points)
	difference := n.evidence.Difference(member)
	if difference == nil {
		return nil
	}
	n.logEvery("diverged", "this replica differs from another", "other", member, "difference", difference)
	return n.evidence.Verdict(n.replica.Voters())
}

// startCompareTimeout is how long a silent member delays a start.
const startCompareTimeout = 500 * time.Millisecond

// compareAtStart compares the replica with the running members before it votes or takes entries.
func (n *Node) compareAtStart(ctx context.Context) error {
	if n.clusterID.Load() == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, startCompareTimeout)
	defer cancel()
	for _, a := range n.askMembers(ctx, introduction{Want: "history"}) {
		if err := n.compare(a.ID, a.History); err != nil {
			return n.divergedError(err)
		}
	}
	return nil
}

// askHistory implements replica.Config.AskHistory.
func (n *Node) askHistory(addr string, committed uint64) ([]divergence.Point, error) {
	a, err := n.ask(context.Background(), addr, introduction{Want: "history", Committed: committed})
	if own := n.mesh.Cluster(); err == nil && own != "" && a.Cluster != own {
		return nil, fmt.Errorf("the node at %s is not in this cluster", addr)
	}
	return a.History, err
}

// divergenceOf says how a member is known to have diverged, or returns "".
func (n *Node) divergenceOf(id proto.NodeID) string {
	if c, _ := n.directory.Get(id); c.Diverged != "" {
		return fmt.Sprintf("%s has diverged and stopped: %s", datadir.NameOf(id), c.Diverged)
	}
	if err := n.evidence.Difference(id); err != nil {
		return fmt.Sprintf("%s and %s have diverged: %v", datadir.NameOf(id), n.cfg.Name, err)
	}
	return ""
}

// divergences lists the members' divergences.
func divergences(nodes []NodeStatus) (found []string) {
	for _, node := range nodes {
		if node.Divergence != "" {
			found = append(found, node.Divergence)
		}
	}
	return found
}

const (
	// compareTimeout limits a scrub's comparison of the state hashes, and comparePoll is how often
	// it asks for them.
	compareTimeout = 30 * time.Second
	comparePoll    = 50 * time.Millisecond
)

// awaitLargeGroups waits, for up to compareTimeout, until no group has work left that a state hash would do in one step.
func (n *Node) awaitLargeGroups(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	var err error
	for err == nil && len(n.replica.Engine.BusyTopics(n.replica.Clock.Cluster())) > 0 {
		err = n.tasks.Sleep(ctx, comparePoll)
	}
}

// CompareState has all replicas hash their state at one index, and waits for the hashes of those in
// sync. The others are compared when they get there.
func (h scrubHost) CompareState(ctx context.Context) []string {
	n := h.n
	if len(h.Members()) == 0 || n.quorum().lost() {
		return divergences(n.Status().Nodes)
	}
	n.awaitLargeGroups(ctx)
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	r, err := h.apply(ctx, replica.HashState().AppendTo(nil))
	pending := func(id proto.NodeID) bool {
		c, at := n.directory.Get(id)
		older := !at.IsZero() && len(c.Points) == 0
		return id != n.id && !older && n.evidence.StateComparedAt(id) < r.Index
	}
	for err == nil && slices.ContainsFunc(n.replica.InSync().Nodes, pending) {
		n.exchangeNow()
		err = n.tasks.Sleep(ctx, comparePoll)
	}
	if err != nil && !n.tasks.Stopping() {
		n.log.Warn("the scrub has not compared all state hashes", "error", err)
	}
	return divergences(n.Status().Nodes)
}
