package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/proposal"
)

// unwrap replaces a reference to a large result with the result itself. A large result is stored in parts, as an upload, which this node
// reads from its own store once it has applied the log entry. recorded leaves the upload to the record of a connector's connection.
func (n *Node) unwrap(reply *Reply, reserve func(context.Context, int64) bool, recorded bool) error {
	pause.Point("payloads: unwrap")
	ctx, cancel := context.WithTimeout(context.Background(), limits.UploadIdleMax)
	defer cancel()
	upload := reply.Upload
	if upload != 0 {
		if err := n.replica.WaitApplied(ctx, reply.Index); err != nil {
			return errs.Of(errs.OutcomeUnknown).With(err)
		}
		if reserve != nil && reply.Count > limits.EntryBytesMax {
			kept, stop := n.keepUpload(upload)
			defer stop()
			if !reserve(kept, reply.Count) {
				return errs.Of(errs.OutcomeUnknown)
			}
		}
	}
	result, err := n.replica.Engine.Unwrap(&reply.Result)
	if err != nil {
		return errs.Of(errs.OutcomeUnknown).With(err)
	}
	proposal.MarkLoaded(&result)
	reply.Result = result
	if upload != 0 && !recorded {
		n.tasks.Go(func() { // delete the upload that held the result; if that fails, it expires by itself
			_, _ = n.Propose(context.Background(), Proposal{Command: (&proto.UploadAbort{Upload: upload}).AppendTo(nil), Timeout: 5 * time.Second})
		})
	}
	return nil
}

// keepUpload renews an upload's deadline until stop is called. kept ends if that fails.
func (n *Node) keepUpload(upload uint64) (kept context.Context, stop context.CancelFunc) {
	const every = limits.UploadIdleMax / 3
	repeat := (&proto.UploadPart{Upload: upload, Data: []byte{0}}).AppendTo(nil)
	kept, stop = context.WithCancel(context.Background())
	started := n.tasks.Go(func() {
		defer stop()
		for {
			select {
			case <-time.After(every):
			case <-kept.Done():
				return
			case <-n.tasks.Done():
				return
			}
			r, err := n.Propose(kept, Proposal{Command: repeat, Require: Majority, Timeout: every})
			if err != nil || r.Code != errs.OK {
				return
			}
		}
	})
	if !started {
		stop()
	}
	return kept, stop
}
