package compat

import (
	"context"

	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// A key command, script or transaction that is too large for a log entry, such as a bulk enqueue, is uploaded in parts like a large stream
// entry. A small command then applies it atomically, in pipeline order.

// inlineBytesMax is the size up to which a command is proposed as it is.
const inlineBytesMax = limits.EntryBytesMax - 4<<10

// submitBulk uploads a key command that does not fit in a log entry, then submits the command that applies it.
func (c *conn) submitBulk(op *operation.Op) {
	cmd, st, err := c.stageBulk(op.Encode())
	if err != nil {
		c.replies.Fail(render.ErrorText(err))
		return
	}
	c.submit(cmd, op.Format, st, c.replyRoom(op), nil)
}

// stageBulk uploads an oversized encoded command in parts, and returns the small command that makes the engine apply the upload. After an
// error the command has had no effect.
func (c *conn) stageBulk(cmd []byte) ([]byte, *staging, error) {
	if err := c.checkBulk(cmd); err != nil {
		return nil, nil, err
	}
	var uploaded engine.Uploaded
	st, err := c.stageWith(1, func(p *partWriter, _ int) error {
		uploaded = engine.Uploaded{Upload: p.large.Upload, Bytes: int64(len(cmd))}
		_, err := p.Write(cmd)
		return err
	})
	return uploaded.AppendTo(nil), st, err
}

// proposeWhole applies a key command of any size that belongs to no connection.
func (s *Server) proposeWhole(ctx context.Context, cmd []byte) (reply raft.Reply, err error) {
	if len(cmd) > inlineBytesMax {
		st := &staging{s: s}
		defer func() { st.end(err != nil || reply.Code != errs.OK) }()
		if err := s.stageOne(st, func(p *partWriter) error { _, err := p.Write(cmd); return err }); err != nil {
			return reply, err
		}
		cmd = (&engine.Uploaded{Upload: st.uploads[0], Bytes: int64(len(cmd))}).AppendTo(nil)
	}
	return s.backend.Propose(ctx, raft.Proposal{Command: cmd})
}

// checkBulk checks the size of a command that does not fit a log entry.
func (c *conn) checkBulk(cmd []byte) error {
	limit := limits.TransactionBytesMax
	switch ok, err := c.s.cluster.HasLevel(feature.Level4); {
	case err != nil:
		return err
	case ok:
	case engine.Kind(cmd[0]) == engine.CmdCall || engine.Kind(cmd[0]) == engine.CmdExec:
		limit = limits.BulkWriteBytesMax
	default:
		limit = limits.EntryBytesMax
	}
	if len(cmd) > limit || limit == limits.EntryBytesMax {
		return errs.New(errs.MessageTooLarge, "the write is larger than %d MiB: split it", limit>>20)
	}
	return nil
}

// propose proposes a write and waits for its result; staged holds the write's uploads, if any. The request timeout does not count time
// spent waiting for the leader to run scripts, which a context deadline would.
func (c *conn) propose(cmd []byte, staged *staging) (raft.Reply, error) {
	reserve := func(kept context.Context, bytes int64) bool {
		return c.memory.ReserveReply(kept, c.replies.Held(), bytes)
	}
	p := raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout, Reserve: reserve, Origin: c.tracking.noLoop}
	reply, err := c.s.backend.Propose(context.Background(), p)
	staged.end(err != nil || reply.Code != errs.OK)
	c.replies.NoteWrite(&reply, err)
	c.tracking.tracker.await(reply.Index)
	return reply, err
}

// uploadable reports whether a command of this kind is uploaded in parts when it is too large for one log entry.
func uploadable(cmd engine.Command) bool {
	return cmd.Kind() == engine.CmdCall || cmd.Kind() == engine.CmdKeyDelete
}
