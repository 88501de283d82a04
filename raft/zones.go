package raft

import (
	"context"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/replica"
)

// intendedZonesMax rejects a mistyped number; Raft groups are far smaller.
const intendedZonesMax = 15

// SetIntendedZones sets how many zones durability "all" requires. The number rises automatically with the number of voters, and stays
// when a member is removed, replaced or lost in a recovery. This is the only way to lower it. It cannot be less than the number of
// voters.
func (n *Node) SetIntendedZones(ctx context.Context, zones int) error {
	if zones < 1 || zones > intendedZonesMax {
		return errs.New(errs.BadRequest, "the number of zones must be from 1 to %d, not %d", intendedZonesMax, zones)
	}
	if voters := len(n.replica.Voters()); zones < voters {
		return errs.New(errs.Precondition, "the cluster has %d voters, so it cannot be set to fewer zones", voters).
			WithHint("remove a node first: tercet cluster remove NODE")
	}
	r, err := n.Propose(ctx, Proposal{Command: replica.PutZones(zones).AppendTo(nil)})
	if err != nil {
		return err
	}
	if r.Code != errs.OK {
		return errs.Of(r.Code)
	}
	// Wait so that this node's Status shows the change. It is committed even if the wait ends early.
	_ = n.replica.WaitApplied(ctx, r.Index)
	return nil
}
