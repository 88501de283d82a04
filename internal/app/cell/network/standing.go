package network

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/server/wire"
)

// This file decides whether a node may act for its cell.

const (
	// retiredKey names the document in IdentityTable that has the ID of a cluster which was replaced or
	// removed.
	retiredKey = "retired"
	// suspendedAfter is the gap between two passes of the connection loop that counts as a suspension.
	suspendedAfter = 3 * time.Second
	// contactMax is how long a request waits for a node that has started or resumed to try the other
	// cells. It covers a dial that times out.
	contactMax = 5 * time.Second
	// catchUpMax is how long a request waits for its cell to copy a table, or to elect a leader.
	catchUpMax = 3 * time.Second
	// standingPoll is the interval at which such a request looks again.
	standingPoll = 5 * time.Millisecond
	// readyFor is how long a node's readiness is cached. Noticing the loss of a leader takes far longer.
	readyFor = 20 * time.Millisecond
)

// uptime is a monotonic clock whose readings fit an atomic integer.
func (n *Network) uptime() time.Duration { return time.Since(n.started) }

// awaitContact waits while this node has not tried every other node since it started or was suspended.
// Any of them may know that this cell is behind, or has been replaced.
func (n *Network) awaitContact() error {
	if v := n.View(); v.Cells == nil {
		return nil
	} else if v.clusterID == "" {
		n.followClusterID() // the node may be ready before the next tick
	}
	for began := n.uptime(); int64(began) > n.informedUntil.Load() && !n.View().Isolated(); time.Sleep(standingPoll) {
		if n.uptime()-began > contactMax {
			return errs.New(errs.CellUnavailable, "this node has started or resumed, and is still contacting the other cells")
		}
	}
	return nil
}

// Refusal returns why this node serves no messages, or nil.
func (n *Network) Refusal() error {
	if err := n.awaitContact(); err != nil {
		return err
	}
	return n.View().refusal()
}

func (v *View) refusal() error {
	if v.Refusal == nil {
		return nil
	}
	clone := *v.Refusal // callers may add to an error
	return &clone
}

// CheckAccess returns an error unless this node's clients may use the data of a cell. A retired cell gets
// no more revocations, and a joining one may still have the tokens of its backup.
func (v *View) CheckAccess(cell route.Cell) error {
	if v.Retired || cell != v.Self {
		return v.refusal()
	}
	return nil
}

// CheckCurrent returns an error while a restored root may have the tokens of its backup. The caller
// may then have been revoked, and a later copy would overwrite its change of a shared table.
func (n *Network) CheckCurrent() error {
	v := n.View()
	if !v.RestoredRoot() || n.node.FeatureLevel() < feature.Level5 {
		return nil
	}
	e := errs.New(errs.CellUnavailable,
		"the first cell has been restored, and takes this change only once it has read the configuration of all other cells")
	e.Hint = v.Refusal.Hint
	return e
}

// AwaitCopies waits until the latest copies of the shared tables that this node can find are in force.
func (n *Network) AwaitCopies(ctx context.Context) error {
	if err := n.awaitContact(); err != nil {
		return err
	}
	switch v := n.View(); {
	case v.clusterID == "":
		return v.refusal()
	case v.Isolated() || !n.copies.behind.Load(): // an isolated cell stores no copies
		return nil
	}
	return n.AwaitReload(ctx)
}

// admittedKey is the context key of copies.inForce as of a request's admission.
type admittedKey struct{}

// Admit is AwaitCopies for a request that is about to be authenticated. A node that is cut off from
// the root may lack a revocation, and reconnect while the request waits. With the returned context,
// the request then reaches no other cell.
func (n *Network) Admit(ctx context.Context) (context.Context, error) {
	cutOff := n.View().Self != route.Root && !n.Up(route.Root)
	if err := n.AwaitCopies(ctx); err != nil || !cutOff {
		return ctx, err
	}
	return context.WithValue(ctx, admittedKey{}, n.copies.inForce()), nil
}

// checkAdmission refuses a request that Admit has marked, if the shared tables have changed since.
func (n *Network) checkAdmission(ctx context.Context) error {
	if then, marked := ctx.Value(admittedKey{}).(uint64); !marked || n.copies.current() && n.copies.inForce() == then {
		return nil
	}
	return errs.New(errs.CellUnavailable,
		"cell %d lacked the latest tokens or subscriptions when it took the request", n.View().Self)
}

// AwaitReload waits until the copies that this node has applied or fetched are in force.
func (n *Network) AwaitReload(ctx context.Context) error {
	for waited := time.Duration(0); !n.copies.current(); waited += standingPoll {
		if err := n.Quorum(); err != nil {
			return err
		}
		if waited > catchUpMax || !Sleep(ctx, standingPoll) {
			return errs.New(errs.CellUnavailable, "cell %d has not applied the latest tokens and subscriptions yet", n.View().Self)
		}
	}
	return nil
}

// Quorum returns an error unless this node follows its cell's log. Otherwise its tokens and routes may
// be of any age.
func (n *Network) Quorum() error {
	if err := n.ready(); err != nil && errs.CodeOf(err) != errs.Draining {
		return err
	}
	return nil
}

// ready is raft.Node.Ready, whose success is cached because it waits for the entry that is being applied.
func (n *Network) ready() error {
	now := n.uptime()
	if int64(now) < n.readyUntil.Load() {
		return nil
	}
	err := n.node.Ready()
	if err == nil {
		n.readyUntil.Store(int64(now + readyFor))
	}
	return err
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

// Merge adds another cell's record to that of a restored root, which may itself have removed or
// replaced the cell since. later says that theirs is from a later copy of the table.
func (m *Member) Merge(theirs Member, later bool) {
	former := slices.Concat(m.Former, theirs.Former)
	switch {
	case m.ID == route.Root:
		former = append(former, theirs.ClusterID)
	case m.State == Removed:
	case theirs.State == Removed || theirs.Replaced(m.ClusterID):
		*m = theirs
	case m.Returned || m.Replaced(theirs.ClusterID):
	case m.State == wire.CellJoining && m.ClusterID != theirs.ClusterID:
		former = append(former, theirs.ClusterID)
	case later:
		*m = theirs
	}
	m.Replace(m.ClusterID, former...)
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
