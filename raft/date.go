package raft

import (
	"context"
	"time"
)

// ResetDate declares that the voters' clocks are right, and lowers WallTime to their date if wrong clocks have left it ahead. No stream's
// ID decreases. It is safe to repeat.
//
// reached is the date to which the cluster had jumped: WallTime has never been between the new date and that one. It describes the last
// call that lowered WallTime, and is the Unix epoch if none has.
// POST /v1/cluster/reset-date calls it, and also resumes the schedules.
func (n *Node) ResetDate(ctx context.Context) (reached time.Time, err error) {
	if err := n.admin(ctx, adminRequest{Do: "reset-date"}); err != nil {
		return time.Time{}, err
	}
	return time.UnixMilli(n.replica.Engine.Date().Reached), nil
}
