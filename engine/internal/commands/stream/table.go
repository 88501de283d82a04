package stream

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
)

// An applier applies the encoded body of a command, which ends at offset end of the entry. An error halts the node.
type applier = func(sh *shard.Shard, r proto.Reader, end uint32, res *proto.Result) error

// Commands lists the stream commands. The same function runs a command by itself, in a transaction and in a script.
var Commands = map[proto.Kind]applier{
	proto.CmdStreamAdd:       applyAdd, // not decoded, so that its records go from the entry to the block without a copy
	proto.CmdStreamDelete:    proto.Decoded(applyDelete),
	proto.CmdStreamTrim:      proto.Decoded(applyTrim),
	proto.CmdStreamSetID:     proto.Decoded(applySetID),
	proto.CmdStreamGroup:     proto.Decoded(applyGroup),
	proto.CmdStreamReadGroup: proto.Decoded(applyReadGroup),
	proto.CmdStreamAck:       onGroup[*proto.StreamAck]{apply: applyAck, missing: ackNothing}.applier(),
	proto.CmdStreamClaim:     onGroup[*proto.StreamClaim]{apply: applyClaim, tooNew: claimTooNew}.applier(),
	proto.CmdStreamAutoClaim: onGroup[*proto.StreamAutoClaim]{apply: applyAutoClaim}.applier(),
	proto.CmdStreamNack:      onGroup[*proto.StreamNack]{apply: applyNack}.applier(),
}

// onGroup dispatches a command on one existing group, which apply gets after Group.Enter.
type onGroup[C proto.Command] struct {
	apply func(*shard.Shard, *group.Group, C, *proto.Result) error
	// tooNew, if set, reports whether a release at that feature level cannot decode the command.
	tooNew func(c C, level uint32) bool
	// missing, if set, gives the result for a missing stream or group, which is otherwise an error.
	missing func(C, *proto.Result)
}

func (row onGroup[C]) applier() applier {
	return proto.Decoded(func(sh *shard.Shard, c C, res *proto.Result) error {
		if row.tooNew != nil && row.tooNew(c, sh.Store.Level) {
			res.Code = errs.BadRequest
			return nil
		}
		use, _ := proto.UseOf(c)
		t, code := sh.Keyspace.FindStream(use.Topic)
		if t != nil {
			if g := group.Of(t).ByName[use.Group]; g != nil {
				g.RaiseVersion()
				sh.Topics.MarkStreamed(t)
				g.Enter(c.Kind())
				return row.apply(sh, g, c, res)
			}
			code = errs.GroupNotFound
		}
		if row.missing == nil || code == errs.WrongType || code == errs.Moved {
			res.Code = code
		} else {
			row.missing(c, res)
		}
		return nil
	})
}

// UseOfQuery returns what a query reads, or an error if scripts cannot run it.
func UseOfQuery(q *proto.Query) (u trait.Use, err error) {
	u.Topic = q.Topic
	switch q.Kind {
	case proto.QueryStreamRange, proto.QueryStreamLen:
		u.NoDeadline = true
	case proto.QueryStreamRead:
		u = proto.UseOfStreams(q.Stream.Streams)
		u.NoDeadline = true
	case proto.QueryStreamInfo:
		u.All = q.Stream != nil && q.Stream.Full
	case proto.QueryStreamGroups, proto.QueryTopic:
		u.All = true
	case proto.QueryStreamConsumers, proto.QueryPending, proto.QueryPendingRange, proto.QueryStreamParked, proto.QueryGroup:
		u = trait.OfGroup(q.Topic, q.Group)
	default:
		err = errs.Of(errs.BadRequest)
	}
	return u, err
}
