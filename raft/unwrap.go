package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// unwrap replaces a reference to a large result with the result itself. A large result is stored in parts, as an upload, which this node
// reads from its own store once it has applied the log entry.
func (n *Node) unwrap(reply *Reply) error {
	ctx, cancel := context.WithTimeout(context.Background(), limits.UploadIdleMax)
	defer cancel()
	upload := reply.Upload
	if upload != 0 {
		if err := n.replica.WaitApplied(ctx, reply.Index); err != nil {
			return errs.Of(errs.OutcomeUnknown).With(err)
		}
	}
	result, err := n.replica.Engine.Unwrap(&reply.Result)
	if err != nil {
		return errs.Of(errs.OutcomeUnknown).With(err)
	}
	if reply.Result = result; upload != 0 {
		n.tasks.Go(func() { // delete the upload that held the result; if that fails, it expires by itself
			_, _ = n.Propose(context.Background(), Proposal{Command: (&engine.UploadAbort{Upload: upload}).AppendTo(nil), Timeout: 5 * time.Second})
		})
	}
	return nil
}
