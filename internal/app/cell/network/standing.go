package network

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// This file decides whether a node may act for its cell.

const (
	// retiredKey names the document in IdentityTable that has the ID of a cluster which was replaced or
	// removed.
	retiredKey = "retired"
	// suspendedAfter is the gap between two passes of the connection loop that counts as a suspension.
	suspendedAfter = 3 * time.Second
	// contactMax is how long a node that has started or resumed waits to hear from the other cells.
	contactMax = 1500 * time.Millisecond
	// catchUpMax is how long a request waits for its cell to copy a table, or to elect a leader.
	catchUpMax = 3 * time.Second
	// standingPoll is the interval at which such a request looks again.
	standingPoll = 5 * time.Millisecond
)

// uptime is a monotonic clock whose readings fit an atomic integer.
func (n *Network) uptime() time.Duration { return time.Since(n.started) }

// awaitContact waits while this node has not tried every other node since it started or was suspended.
// Any of them may know that this cell is behind, or has been replaced.
func (n *Network) awaitContact() {
	for began := n.uptime(); int64(began) > n.informedUntil.Load(); time.Sleep(standingPoll) {
		if n.View().Isolated() || n.uptime()-began > contactMax+heartbeatEvery {
			return
		}
	}
}

// Refusal returns why this node serves no messages, or nil.
func (n *Network) Refusal() error {
	if v := n.View(); v.Cells != nil {
		if v.clusterID == "" {
			n.followClusterID() // the node may be ready before the next tick
		}
		n.awaitContact()
	}
	if e := n.View().Refusal; e != nil {
		clone := *e // callers may add to an error
		return &clone
	}
	return nil
}

// AwaitCopies waits while another cell is known to have a later copy of a shared table.
func (n *Network) AwaitCopies(ctx context.Context) error {
	if n.Refusal() != nil {
		return nil // it serves no messages, and must take the request that adds it
	}
	for _, table := range n.o.Shared {
		for waited := time.Duration(0); ; waited += standingPoll {
			if _, behind := n.Behind(table); !behind {
				break
			}
			if err := n.Quorum(); err != nil {
				return err
			}
			if waited > catchUpMax || !Sleep(ctx, standingPoll) {
				return errs.New(errs.CellUnavailable, "cell %d has not copied the first cell's %s yet", n.View().Self, table)
			}
		}
	}
	return nil
}

// Quorum returns an error unless this node follows its cell's log. Otherwise its tokens and routes may
// be of any age.
func (n *Network) Quorum() error {
	if err := n.node.Ready(); err != nil && errs.CodeOf(err) != errs.Draining {
		return err
	}
	return nil
}

// awaitQuorum is Quorum, after the time that an election takes.
func (n *Network) awaitQuorum(ctx context.Context) error {
	for waited := time.Duration(0); ; waited += 4 * standingPoll {
		if err := n.Quorum(); err == nil || waited > catchUpMax || !Sleep(ctx, 4*standingPoll) {
			return err
		}
	}
}

// Replaced reports whether a cluster was this cell before another took its place.
func (m *Member) Replaced(clusterID string) bool { return slices.Contains(m.Former, clusterID) }

// Replace gives the cell to another cluster. former lists further clusters that have been the cell.
func (m *Member) Replace(clusterID string, former ...string) {
	all := slices.Concat(m.Former, former, []string{m.ClusterID})
	all = slices.DeleteFunc(all, func(id string) bool { return id == clusterID })
	m.ClusterID, m.Former = clusterID, slices.Compact(slices.Sorted(slices.Values(all)))
}

// Is reports whether a node belongs to the recorded cluster, or to one that has replaced it.
func (m *Member) Is(s *Status) bool {
	return s.ClusterID == m.ClusterID || !s.Detached && slices.Contains(s.Former, m.ClusterID)
}

// checkCluster refuses a caller whose last heartbeat, s, named another cluster than the cell's.
func (n *Network) checkCluster(m *Member, s *Status) error {
	if m.Is(s) || !n.View().Versioned && min(s.Level, n.node.FeatureLevel()) < feature.Level5 {
		return nil
	}
	return errs.New(errs.CellUnavailable, "cell %d is cluster %s, and the caller is not", m.ID, m.ClusterID)
}

// retire stops this node's service, and records that in the log for the cell's other nodes and restarts.
func (n *Network) retire(cause error) {
	n.update(func(v *View) bool {
		if !v.Retired {
			n.log.Error("this cluster is no longer a cell, and serves no messages", "reason", cause)
		}
		v.retire()
		return true
	})
}

func (v *View) retire() {
	v.Retired = true
	v.Refusal = errs.New(errs.CellUnavailable, "this cluster was cell %d, and has been removed or replaced", v.Self)
	v.Refusal.Hint = "use a node of another cell; tercet cluster recover --standalone gives access to what this one stores"
}

// recordRetirement waits until the cell is retired, and then stores that.
func (n *Network) recordRetirement(ctx context.Context) {
	for v := n.View(); !v.Retired; v = n.View() {
		select {
		case <-v.Changed:
		case <-ctx.Done():
			return
		}
	}
	record := &engine.Document{Table: IdentityTable, Key: retiredKey, Value: []byte(n.View().clusterID)}
	for {
		if _, err := n.Write(ctx, record); err == nil {
			n.log.Info("retirement recorded")
			return
		}
		if !Sleep(ctx, retryEvery) {
			return
		}
	}
}
