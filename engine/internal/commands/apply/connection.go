package apply

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/session"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// taggedCommand is clientCommand for a command of a connector's connection. See compat/connector/DESIGN.md.
func taggedCommand(sh *shard.Shard, tag *proto.Tag, cmd []byte, at uint32, res *proto.Result) error {
	// The commit before an outcome has passed the fence on its behalf, and the effect must have its result.
	committed := sh.Committed && len(cmd) > 0 && proto.Kind(cmd[0]) == proto.CmdTransaction
	switch {
	case sh.Store.Level < feature.Level10:
		res.Code = errs.Unsupported
		return nil
	case !committed && !sh.Connections.Admits(&tag.Sender):
		res.Code = errs.OutcomeUnknown // the command may have run through another node
		return nil
	case tag.Recalls():
		*res = sh.Connections.Recall(tag)
		return nil
	}
	if err := clientCommand(sh, cmd, at, res); err != nil || res.Parked {
		return err
	}
	sh.Connections.Record(tag, res, now(sh))
	return nil
}

func applyResume(sh *shard.Shard, c *proto.Resume, res *proto.Result) {
	if sh.Store.Level < feature.Level10 {
		res.Code = errs.Unsupported
		return
	}
	resumed, ok := sh.Connections.Resume(c, now(sh))
	if !ok {
		res.Code = errs.Conflict
		return
	}
	sh.Keyspace.Rows.Hash++ // fails the commit of any transaction that was checked against the old epoch
	res.Stream = &proto.StreamResult{Value: resumed.AppendTo(nil)}
}

func now(sh *shard.Shard) session.Now {
	return session.Now{Index: sh.Store.Index, Time: sh.Store.Stamp.Cluster}
}
