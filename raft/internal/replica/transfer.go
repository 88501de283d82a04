package replica

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal"
)

// transferPoll is the polling interval during a leadership transfer.
const transferPoll = 2 * time.Millisecond

// transferMax limits each of a transfer's two phases, catching up and the election. Each may wait for two slow fsyncs. Commands that
// wait meanwhile are served by whichever node leads afterwards.
const transferMax = time.Second + 2*limits.StallMax

// Transfer transfers leadership to the named voter, or to the best one if name is empty. Nothing is proposed meanwhile: commands wait
// in their sessions for the next leader, or for this one if the transfer fails. It avoids hraft's own transfer, which can keep
// rejecting entries for as long as the successor is down.
func (r *Replica) Transfer(ctx context.Context, name string) error {
	to, err := r.successor(name)
	if err != nil || to == r.cfg.ID {
		return err
	}
	term := r.openTerm.Load()
	if !r.serve(term, proposal.Paused) {
		return errs.Of(errs.NotLeader)
	}
	if err := r.transferTo(ctx, to); err != nil {
		r.serve(term, proposal.Open)
		r.log.Warn("leadership transfer failed", "to", to, "error", err)
		return errs.New(errs.Conflict, "cannot transfer leadership to %s: %v", datadir.NameOf(to), err)
	}
	r.log.Info("transferred leadership", "to", to)
	return nil
}

// transferTo waits for a successor to catch up and makes it start an election. The caller must have paused the proposal of commands.
func (r *Replica) transferTo(ctx context.Context, to proto.NodeID) error {
	wait := func(what string, ok func() bool) error {
		ctx, cancel := context.WithTimeoutCause(ctx, transferMax, errors.New(what))
		defer cancel()
		for !ok() {
			if r.cfg.Directory.Refusing(to) || !r.cfg.Mesh.Connected(peer.ID(to)) {
				return errors.New("it became unreachable")
			}
			if err := r.tasks.Sleep(ctx, transferPoll); err != nil {
				return err
			}
		}
		return nil
	}
	// The successor wins the election only if it has the whole log.
	if err := wait("it did not catch up", func() bool { return r.Service.InFlight() == 0 && r.Match(to) >= r.Log.Last() }); err != nil {
		return err
	}
	// Give publishes that wait for another zone's disk a moment to be acknowledged by this node. After that, the next leader handles them.
	for until := time.Now().Add(100 * time.Millisecond); r.Service.AwaitingZones() > 0 && time.Now().Before(until); {
		if err := r.tasks.Sleep(ctx, transferPoll); err != nil {
			return err
		}
	}
	pause.BeginBurst()
	if err := r.askToCampaign(to); err != nil {
		return err
	}
	return wait("it was not elected", func() bool { return r.Raft.State() != hraft.Leader })
}

// successor picks the next leader: the named voter, or else the eligible one with the longest durable log. The slow zone
// comes last.
func (r *Replica) successor(name string) (proto.NodeID, error) {
	slow := r.SlowZone().Node
	var best proto.NodeID
	var able, unable []string
	why := ""
	for _, id := range r.Voters() {
		if id == r.cfg.ID {
			if datadir.NameOf(id) == name {
				return id, nil
			}
			continue
		}
		not := r.unfit(id)
		switch {
		case datadir.NameOf(id) != name && not != "":
			unable = append(unable, datadir.NameOf(id)+" "+not)
		case datadir.NameOf(id) != name:
			able = append(able, datadir.NameOf(id))
			if best == "" || best == slow || id != slow && r.Match(id) > r.Match(best) {
				best = id
			}
		case not == "":
			return id, nil
		default:
			why = not
		}
	}
	var e *errs.Error
	switch {
	case name == "" && best != "":
		return best, nil
	case name == "" && len(unable) == 0:
		return "", errs.New(errs.Precondition, "there is no other voter")
	case name == "":
		return "", errs.New(errs.Precondition, "no other node can lead now: %s", strings.Join(unable, ", "))
	case why == "":
		e = errs.New(errs.NotFound, "%s is not a voter", name)
	default:
		e = errs.New(errs.Precondition, "%s cannot lead now: it %s", name, why)
	}
	e.Hint = "no other node can take over from " + datadir.NameOf(r.cfg.ID)
	if len(able) > 0 {
		e.Hint = "nodes that can take over from " + datadir.NameOf(r.cfg.ID) + ": " + strings.Join(able, ", ")
	}
	return "", e
}

// unfit says why another voter cannot lead now, "" if it can.
func (r *Replica) unfit(id proto.NodeID) string {
	set := r.inSync.Load()
	switch {
	case r.cfg.Directory.Refusing(id) || !r.cfg.Mesh.Connected(peer.ID(id)) || time.Since(r.LastHeard(id)) > heartbeatTimeout:
		return "is unreachable"
	case !r.cfg.Directory.Stays(id):
		return "is stopping"
	case r.cfg.Directory.Stalled(id, time.Now()):
		return "has a stalled disk or is stuck"
	case set == nil || !slices.Contains(set.Nodes, id):
		return "is not in sync"
	}
	return ""
}

// StepDown transfers leadership before a shutdown. If the argument in is set, it first removes this node from the in-sync set.
func (r *Replica) StepDown(ctx context.Context, in bool) error {
	if _, err := r.successor(""); err != nil {
		return err
	}
	if in {
		if err := r.Urgently(ctx, &proto.Shrink{Node: r.cfg.ID, Epoch: r.inSync.Load().Epoch}); err != nil {
			return err
		}
	}
	return r.Transfer(ctx, "")
}
