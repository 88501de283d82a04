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
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/tasks"
)

// CaughtUp reports whether a member is close enough to the head of this leader's log to become a voter.
func (r *Replica) CaughtUp(id proto.NodeID) bool {
	match := r.Match(id)
	return match != 0 && r.meter.between(match, r.Log.Last(), r.cfg.WAL.Written()) <= insync.ReturnBytesMax
}

// Remove removes a member from the Raft group. This replica must be the leader.
func (r *Replica) Remove(ctx context.Context, id proto.NodeID) error {
	if err := r.checkRemovable(id); err != nil {
		return err
	}
	if id == r.cfg.ID {
		// A leader cannot reliably replicate its own removal, so transfer leadership and let the caller retry on the new leader.
		if err := r.Transfer(ctx, ""); err != nil {
			return err
		}
		return errs.Of(errs.NotLeader)
	}
	if err := r.recordZones(ctx); err != nil {
		return err
	}
	err := r.Await(r.Raft.RemoveServer(hraft.ServerID(id), 0, 0))
	switch {
	case err == nil:
		r.log.Info("removed member", "node", id)
		return nil
	case errors.Is(err, hraft.ErrNotLeader):
		return errs.Of(errs.NotLeader)
	case errors.Is(err, hraft.ErrLeadershipLost), errors.Is(err, tasks.ErrClosed), errors.Is(err, hraft.ErrRaftShutdown):
		return errs.Of(errs.OutcomeUnknown).With(err)
	default:
		return errs.New(errs.Conflict, "%v", err)
	}
}

// checkRemovable returns an error unless a majority of the voters that would remain without id is reachable. Otherwise they could not commit
// the removal, or anything after it.
func (r *Replica) checkRemovable(id proto.NodeID) error {
	voters := r.Voters()
	if !slices.Contains(voters, id) {
		return nil
	}
	left := len(voters) - 1
	if left == 0 {
		return errs.New(errs.Precondition, "%s is the only voter", datadir.NameOf(id))
	}
	var away []string
	for _, v := range voters {
		if v != id && v != r.cfg.ID && (!r.cfg.Mesh.Connected(peer.ID(v)) || time.Since(r.LastHeard(v)) > r.cfg.ZoneTimeout) {
			away = append(away, datadir.NameOf(v))
		}
	}
	if left-len(away) > left/2 {
		return nil
	}
	return errs.New(errs.Precondition, "removing %s would lose the quorum: %s is unreachable", datadir.NameOf(id), strings.Join(away, ", ")).
		WithHint("start the unreachable node, or remove it first if it is lost")
}
