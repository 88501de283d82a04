package stream

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/contract/trait"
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
	proto.CmdStreamAck:       proto.Decoded(applyAck),
	proto.CmdStreamClaim:     proto.Decoded(applyClaim),
	proto.CmdStreamAutoClaim: proto.Decoded(applyAutoClaim),
	proto.CmdStreamNack:      proto.Decoded(applyNack),
}

// UseOfQuery returns what a query reads, or an error if scripts cannot run it.
func UseOfQuery(q *proto.Query) (u trait.Use, err error) {
	u.Topic = q.Topic
	switch q.Kind {
	case proto.QueryStreamRange, proto.QueryStreamLen:
		u.Level3 = true
	case proto.QueryStreamRead:
		u = proto.UseOfStreams(q.Stream.Streams)
		u.Level3 = true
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
