package raft

import (
	"context"
	"errors"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal"
)

// drainPoll is how often Drain looks whether what it waits for has come.
const drainPoll = 2 * time.Millisecond

// Leave is the first half of a stop: nothing depends on the node any more, and it goes on serving.
//
//  1. The node leaves the in-sync set, so that nobody waits for it once it is gone.
//  2. Leadership goes to the in-sync voter whose disk has most (see transfer).
//
// Requests of the node's own clients go to the new leader. A node that cannot hand over (no other can lead) stays what it
// is, and serves. The error is ErrNoMajority when so many others have gone, or are about to, that no majority is left: then
// there is nothing to wait for.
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

// ErrNoMajority ends what only a majority could bring about.
var ErrNoMajority = errors.New("a majority of the voters is unreachable or stopping")

// silentLooks is at how many looks in a row a node has to be silent to count as gone: when this process has stood still all
// of them seem to be, for a moment.
const silentLooks = 20

// whileMajority derives a context that ends when so many voters are gone that no majority is left, this node included.
func (n *Node) whileMajority(ctx context.Context, there func(engine.NodeID) bool) (context.Context, context.CancelFunc) {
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
			if looks++; !missing(true) {
				looks = 0
			}
			if looks == silentLooks || missing(false) {
				cancel(ErrNoMajority)
			}
		}
	}) {
		cancel(ErrClosed)
	}
	return ctx, func() { cancel(nil) }
}

// Drain takes the node out of service without an unknown outcome (decision 28): it does what Leave does, refuses new
// requests, and waits until what was taken is done. What nobody decides any more, or not until ctx ends, is answered as that.
// Messages of other nodes are passed on until Close.
func (n *Node) Drain(ctx context.Context) error {
	if n.drained.Swap(true) {
		return nil
	}
	// Again after a Leave: a node that stayed long enough may have been taken into the in-sync set once more.
	err := n.Leave(ctx)
	// From here on new requests are refused and waiting receives are answered; what else was taken finishes at
	// the leader.
	n.intake.Refuse(errs.Of(errs.Draining))
	if len(n.replica.Voters()) > 1 {
		var stop context.CancelFunc
		ctx, stop = n.whileMajority(ctx, func(id engine.NodeID) bool { return !n.directory.Refusing(id) })
		defer stop()
	}
	for n.intake.Outstanding() > 0 {
		if perr := n.tasks.Sleep(ctx, drainPoll); perr != nil {
			n.intake.Close(errs.Of(errs.Draining))
			return errors.Join(err, perr)
		}
	}
	return err
}

const (
	// handOverTries is how often a stopping leader tries to hand over, handOverRest how long it serves in between.
	handOverTries = 8
	handOverRest  = 400 * time.Millisecond
)

// handOver takes the node out of the in-sync set, and out of the lead.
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
			// Whoever is elected next may be this node.
		case !leads:
			// The leader proposes the shrink; a follower asks it to.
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

// leaveSet proposes this node's own shrink through the leader.
func (n *Node) leaveSet(ctx context.Context) error {
	set := n.replica.InSync()
	if len(set.Nodes) == 1 {
		return nil
	}
	cmd := &engine.Shrink{Node: n.id, Epoch: set.Epoch}
	c, err := proposal.NewCall(Proposal{Command: cmd.AppendTo(nil)}, Majority)
	if err != nil {
		return err
	}
	if _, err := n.intake.Do(ctx, c); err != nil {
		return err
	}
	return nil
}

// Close stops the node. It does not wait for other nodes; call Drain first for a stop without consequences.
//
// The order: requests end (with an unknown outcome where they may have been proposed); the replica stops; the node's own
// goroutines, which may have been waiting in raft; the mesh, whose handlers may still read the store; the replica's
// log and store; the write-ahead log; the directory's lock.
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
	if n.intake != nil {
		n.intake.Close(errs.Of(errs.Draining))
	}
	if n.replica != nil {
		errList = append(errList, n.replica.Stop())
	}
	n.tasks.Wait()
	if n.mesh != nil {
		errList = append(errList, n.mesh.Close())
	}
	if n.replica != nil {
		errList = append(errList, n.replica.Close())
	}
	if n.wal != nil {
		if err := n.wal.Close(); err != nil && n.wal.Err() == nil {
			errList = append(errList, err)
		}
	}
	if n.dir != nil {
		errList = append(errList, n.dir.Close())
	}
	n.metrics.unregister()
	return errors.Join(errList...)
}
