package staging

import (
	"context"
	"slices"

	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// A key command, script or transaction that is too large for a log entry, such as a bulk enqueue, is uploaded in parts like a large stream
// entry. A small command then applies it atomically, in pipeline order.

// InlineBytesMax is the size up to which a command is proposed as it is.
const InlineBytesMax = limits.EntryBytesMax - 4<<10

// Command uploads an oversized encoded command in parts, and returns the small command that makes the engine apply the upload. After an
// error the command has had no effect.
func (s *Stager) Command(cmd []byte) ([]byte, *Uploads, error) {
	if len(cmd) > limits.TransactionBytesMax {
		return nil, nil, errs.New(errs.MessageTooLarge, "the write is larger than %d MiB: split it", limits.TransactionBytesMax>>20)
	}
	var uploaded proto.Uploaded
	st, err := s.stageWith(1, func(p *partWriter, _ int) error {
		uploaded = proto.Uploaded{Upload: p.large.Upload, Bytes: int64(len(cmd))}
		_, err := p.Write(cmd)
		return err
	})
	return uploaded.AppendTo(nil), st, err
}

// Propose applies a key command of any size that belongs to no connection. tag may be nil.
func (s *Stager) Propose(ctx context.Context, cmd []byte, tag *proto.Tag) (reply raft.Reply, err error) {
	if len(cmd) > InlineBytesMax {
		st := &Uploads{s: s}
		defer func() { st.End(err != nil || reply.Code != errs.OK) }()
		if err := s.stageOne(st, func(p *partWriter) error { _, err := p.Write(cmd); return err }); err != nil {
			return reply, err
		}
		cmd = (&proto.Uploaded{Upload: st.uploads[0], Bytes: int64(len(cmd))}).AppendTo(nil)
	}
	return s.backend.Propose(ctx, raft.Proposal{Command: cmd, Tag: tag})
}

// Uploadable reports whether a command of this kind is uploaded in parts when it is too large for one log entry.
func Uploadable(cmd proto.Command) bool {
	return cmd.Kind() == proto.CmdCall
}

// ExecRoom is the most bytes that a transaction's commands may take in one log entry. Entries that are uploaded separately do not count.
const ExecRoom = limits.EntryBytesMax - limits.EntryBytesMax/8

// Exec encodes a transaction, after it has uploaded what does not fit in a log entry. ops are its operations.
func (s *Stager) Exec(exec *proto.Exec, ops []operation.Op) ([]byte, *Uploads, error) {
	switch st, err := s.execEntries(ops); {
	case err != nil:
		return nil, nil, err
	case st != nil:
		return exec.AppendTo(nil), st, nil
	}
	size := 0
	for i := range ops {
		size += ops[i].Size + 16
	}
	cmd := exec.AppendTo(make([]byte, 0, size))
	if len(cmd) > InlineBytesMax {
		return s.Command(cmd)
	}
	return cmd, nil, nil
}

// execEntries uploads the XADD entries of a transaction separately, largest first, until none is oversized and the remaining commands fit in
// one log entry. It returns nil if no upload is needed, or if the caller should upload the whole transaction with Command instead.
func (s *Stager) execEntries(ops []operation.Op) (*Uploads, error) {
	size, added := 0, 0
	var adds []int
	for i := range ops {
		size += ops[i].Size + 64
		if _, ok := ops[i].Command.(*proto.StreamAdd); ok {
			adds, added = append(adds, i), added+ops[i].Size
		}
	}
	if size > ExecRoom && (len(adds) == 0 || size-added > ExecRoom/2) {
		return nil, nil
	}
	slices.SortStableFunc(adds, func(a, b int) int { return ops[b].Size - ops[a].Size })
	var large []*proto.StreamAdd
	for _, i := range adds {
		if size <= ExecRoom && ops[i].Size <= limits.FieldsBytesMax {
			break
		}
		size -= ops[i].Size
		large = append(large, ops[i].Command.(*proto.StreamAdd))
	}
	if size > ExecRoom || len(large) > stagedMax || len(large) == 0 {
		return nil, nil
	}
	return s.Entries(large...)
}
