package stream

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
)

// A Command is the implementation of one stream command, in the table Commands.
type Command struct {
	// Apply applies the encoded body of the command, which ends at offset end of the entry. An error halts the node.
	Apply func(sh *shard.Shard, r proto.Reader, end uint32, res *proto.Result) error
	// Use returns the streams and groups that the command reads or changes, so that a script can copy them and run the command on the
	// copies.
	Use func(c proto.Command) Use
}

// Commands lists the stream commands. The same function runs a command by itself, in a transaction and in a script.
var Commands = map[proto.Kind]Command{
	proto.CmdStreamAdd: { // not decoded, so that its records go from the entry to the block without a copy
		Apply: applyAdd,
		Use:   func(c proto.Command) Use { return useOfAdd(c.(*proto.StreamAdd)) },
	},
	proto.CmdStreamDelete:    command(applyDelete, func(c *proto.StreamDelete) Use { return ofRemoval(c.Key, c.Refs) }),
	proto.CmdStreamTrim:      command(applyTrim, func(c *proto.StreamTrim) Use { return ofRemoval(c.Key, c.Trim.Refs) }),
	proto.CmdStreamSetID:     command(applySetID, func(c *proto.StreamSetID) Use { return Use{Keys: []string{c.Key}} }),
	proto.CmdStreamGroup:     command(applyGroup, func(c *proto.StreamGroup) Use { return OfGroup(c.Key, c.Group) }),
	proto.CmdStreamClaim:     command(applyClaim, func(c *proto.StreamClaim) Use { return OfGroup(c.Key, c.Group) }),
	proto.CmdStreamAutoClaim: command(applyAutoClaim, func(c *proto.StreamAutoClaim) Use { return OfGroup(c.Key, c.Group) }),
	proto.CmdStreamNack:      command(applyNack, func(c *proto.StreamNack) Use { return OfGroup(c.Key, c.Group) }),
	proto.CmdStreamReadGroup: command(applyReadGroup, func(c *proto.StreamReadGroup) Use {
		return Use{Keys: keysOf(c.Streams), Group: c.Group, Named: true}
	}),
	proto.CmdStreamAck: command(applyAck, func(c *proto.StreamAck) Use {
		return Use{Keys: []string{c.Key}, Group: c.Group, Named: true, Removes: c.Delete, All: c.Delete && c.Refs == proto.Acked}
	}),
}

// command makes an element of Commands from handlers that take the decoded command.
func command[C proto.Command](apply func(*shard.Shard, C, *proto.Result) error, use func(C) Use) Command {
	return Command{Apply: proto.Decoded(apply), Use: func(c proto.Command) Use { return use(c.(C)) }}
}

func useOfAdd(c *proto.StreamAdd) Use {
	u := ofRemoval(c.Key, c.Trim.Refs)
	u.Removes, u.All = c.Trim.By != proto.TrimNone, u.All && c.Trim.By != proto.TrimNone
	u.Level3 = u.Level3 && c.Token == "" && c.Retention == 0 && c.Large == nil
	return u
}

// Use describes the state that must be copied into a script's private state to run a command or query there.
type Use struct {
	Keys []string
	// Group is the consumer group used in each stream. It is valid only if Named is set.
	Group string
	Named bool
	// All is set if all groups are used, and Removes if entries may be removed.
	All, Removes bool
	// Level3 is set if scripts may run the command at feature level 3. At that level a script's stream commands are replicated without
	// preconditions (StreamGuard), and take the log entry's time instead of the script's.
	Level3 bool
}

// OfGroup returns the Use of a command that needs one stream and one of its consumer groups.
func OfGroup(key, group string) Use {
	return Use{Keys: []string{key}, Group: group, Named: true}
}

func ofRemoval(key string, refs proto.RefPolicy) Use {
	return Use{Keys: []string{key}, Removes: true, All: refs == proto.Acked, Level3: refs != proto.Acked}
}

func keysOf(positions []proto.StreamPosition) []string {
	keys := make([]string, len(positions))
	for i := range positions {
		keys[i] = positions[i].Key
	}
	return keys
}

// UseOfQuery returns what a query reads, or an error if scripts cannot run it.
func UseOfQuery(q *proto.Query) (u Use, err error) {
	u.Keys = []string{q.Topic}
	switch q.Kind {
	case proto.QueryStreamRange, proto.QueryStreamLen:
		u.Level3 = true
	case proto.QueryStreamRead:
		u = Use{Keys: keysOf(q.Stream.Streams), Level3: true}
	case proto.QueryStreamInfo:
		u.All = q.Stream != nil && q.Stream.Full
	case proto.QueryStreamGroups, proto.QueryTopic:
		u.All = true
	case proto.QueryStreamConsumers, proto.QueryPending, proto.QueryPendingRange, proto.QueryStreamParked, proto.QueryGroup:
		u = OfGroup(q.Topic, q.Group)
	default:
		err = errs.Of(errs.BadRequest)
	}
	return u, err
}
