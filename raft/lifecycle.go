package raft

import (
	"context"
	"errors"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal"
)

// drainPoll is how often a graceful shutdown (Leave and Drain) checks its progress.
const drainPoll = 2 * time.Millisecond

// Leave is the first half of a shutdown. Afterwards the cluster no longer depends on the node, which keeps serving.
//
//  1. The node leaves the in-sync set, so that publishes do not wait for it once it stops.
//  2. Leadership moves to the in-sync voter with the longest durable log.
//
// The node forwards its clients' requests to the new leader. If no other node can lead, it keeps its role. Leave returns ErrNoMajority
// without waiting if so many nodes are down or stopping that no majority is left.
func (n *Node) Leave(ctx context.Context) error {
	if n.draining.CompareAndSwap(false, true) {
		n.log.Info("draining")
		n.exchangeNow()
	}
	if len(n.replica.Voters()) <= 1 || !n.replica.IsVoter(n.id) {
		return nil
	}
	ctx, stop := n.whileMajority(ctx, n.directory.Stays)
	defer stop()
	err := n.handOver(ctx)
	switch {
	case err == nil:
	case errors.Is(context.Cause(ctx), ErrNoMajority):
		n.log.Info("not transferring leadership", "reason", ErrNoMajority)
		return ErrNoMajority
	default:
		n.log.Warn("stopping without a leadership transfer", "error", err)
	}
	return err
}

// ErrNoMajority is returned by an operation that needs a majority of the voters when there is none.
var ErrNoMajority = errors.New("a majority of the voters is unreachable or stopping")

// silentChecks is the number of consecutive checks in which a node must be silent to count as down. One check is not enough: after this
// process was paused, all nodes briefly seem silent.
const silentChecks = 20

// whileMajority returns a context that is cancelled when this node and the available voters no longer form a majority.
func (n *Node) whileMajority(ctx context.Context, there func(proto.NodeID) bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	missing := func(silent bool) bool {
		voters, left := n.replica.Voters(), 0
		for _, id := range voters {
			if id == n.id || there(id) && !(silent && n.now().Sub(n.replica.LastHeard(id)) > n.cfg.ZoneTimeout) {
				left++
			}
		}
		return left <= len(voters)/2
	}
	if missing(false) {
		cancel(ErrNoMajority)
		return ctx, func() {}
	}
	if !n.tasks.Go(func() {
		t := time.NewTicker(policyEvery)
		defer t.Stop()
		for looks := 0; ; {
			select {
			case <-ctx.Done():
				return
			case <-n.tasks.Done():
				return
			case <-t.C:
			}
			looks++
			if !missing(true) {
				looks = 0
			}
			if looks == silentChecks || missing(false) {
				cancel(ErrNoMajority)
			}
		}
	}) {
		cancel(ErrClosed)
	}
	return ctx, func() { cancel(nil) }
}

// Drain takes the node out of service without leaving requests with an unknown outcome (decision 28). It calls Leave, rejects new
// requests, and waits for the accepted ones. Those still undecided when the majority is lost or ctx ends fail with an unknown outcome.
// The node keeps handling other nodes' messages until Close.
func (n *Node) Drain(ctx context.Context) error {
	if n.drained.Swap(true) {
		return nil
	}
	// Call Leave even if it has run before: the node may have rejoined the in-sync set since.
	err := n.Leave(ctx)
	// From here on, new requests are rejected and long polls return. Other accepted requests finish on the leader.
	n.sessions.Refuse(errs.Of(errs.Draining))
	if len(n.replica.Voters()) > 1 {
		var stop context.CancelFunc
		ctx, stop = n.whileMajority(ctx, func(id proto.NodeID) bool { return !n.directory.Refusing(id) })
		defer stop()
	}
	for n.sessions.Outstanding() > 0 {
		if perr := n.tasks.Sleep(ctx, drainPoll); perr != nil {
			n.sessions.Close(errs.Of(errs.Draining))
			return errors.Join(err, perr)
		}
	}
	return err
}

const (
	// handOverTries is the number of leadership transfers that a stopping leader attempts. Between two attempts it serves requests for the
	// duration handOverRest.
	handOverTries = 8
	handOverRest  = 400 * time.Millisecond
)

// handOver removes the node from the in-sync set and transfers its leadership.
func (n *Node) handOver(ctx context.Context) error {
	for tries := 1; ; {
		set := n.replica.InSync()
		in := set != nil && slices.Contains(set.Nodes, n.id)
		leads := n.replica.Raft.State() == hraft.Leader
		rest := drainPoll
		switch {
		case !leads && !in:
			if n.replica.LeaderNow() != "" {
				return nil
			}
			// There is no leader, and this node may be elected next, so keep waiting.
		case !leads:
			// Leave the in-sync set. A leader proposes that itself, and a follower forwards the command to the leader.
			if err := n.leaveSet(ctx); err != nil {
				return err
			}
		default:
			if err := n.replica.StepDown(ctx, in); err != nil && n.replica.Raft.State() == hraft.Leader {
				if tries == handOverTries {
					return err
				}
				tries++
				rest = handOverRest
			}
		}
		if err := n.tasks.Sleep(ctx, rest); err != nil {
			return err
		}
	}
}

// leaveSet proposes, through the leader, to remove this node from the in-sync set.
func (n *Node) leaveSet(ctx context.Context) error {
	set := n.replica.InSync()
	if len(set.Nodes) == 1 {
		return nil
	}
	cmd := &proto.Shrink{Node: n.id, Epoch: set.Epoch}
	c, err := proposal.NewCall(Proposal{Command: cmd.AppendTo(nil)}, Majority)
	if err != nil {
		return err
	}
	if _, err := n.sessions.Do(ctx, c); err != nil {
		return err
	}
	return nil
}

// Close stops the node without waiting for other nodes. Call Drain first for a graceful stop.
//
// It stops the parts in this order: requests (with an unknown outcome if they may have been proposed), the replica, the node's
// goroutines (which may be blocked in Raft), the mesh (whose handlers may still read the store), the replica's log and store, the
// write-ahead log, and the directory lock.
func (n *Node) Close() error {
	n.setErr(ErrClosed)
	n.closeOnce.Do(func() {
		n.tasks.Stop()
		n.closeErr = n.close()
		close(n.done)
	})
	<-n.done
	return n.closeErr
}

func (n *Node) close() error {
	var errList []error
	if n.sessions != nil {
		n.sessions.Close(errs.Of(errs.Draining))
	}
	if n.replica != nil {
		errList = append(errList, n.replica.Stop(), n.recordDivergence())
	}
	n.tasks.Wait()
	if n.mesh != nil {
		errList = append(errList, n.mesh.Close())
	}
	if n.replica != nil {
		errList = append(errList, n.source.Close(), n.replica.Close())
	}
	if n.wal != nil {
		if err := n.wal.Close(); err != nil && n.wal.Err() == nil {
			errList = append(errList, err)
		}
	}
	if n.dir != nil {
		errList = append(errList, n.planRepair(), n.dir.Close())
	}
	n.metrics.unregister()
	return errors.Join(errList...)
}
