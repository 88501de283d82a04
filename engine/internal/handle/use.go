package handle

import "tercet.dev/tercet/engine/internal/proto"

// A groupUse says what a command needs of its topic's groups.
type groupUse struct {
	// group is empty if the command may use all of them, and none is set if it depends on the entries of none.
	group string
	none  bool
	// onlyFolds is set if the command can be applied during a cleanup.
	onlyFolds, publishes bool
	ack                  *proto.StreamAck
}

// useOf takes an encoded command that proto.Inspect has accepted.
func useOf(command []byte, info *proto.CommandInfo) groupUse {
	switch {
	case len(info.Group) > 0:
		return groupUse{group: string(info.Group)}
	case info.Kind == proto.CmdStreamAdd, info.Kind == proto.CmdStreamDelete, info.Kind == proto.CmdStreamTrim:
		return groupUse{onlyFolds: true}
	case info.Stores && len(info.Topic) > 0:
		return groupUse{onlyFolds: true, publishes: true}
	case info.Kind == proto.CmdExec:
		return groupUse{}
	}
	decoded, _ := proto.DecodeCommand(command)
	switch c := decoded.(type) {
	case *proto.StreamAck:
		if c.Delete {
			return groupUse{onlyFolds: true, ack: c}
		}
		return groupUse{group: c.Group, onlyFolds: true, ack: c}
	case *proto.StreamGroup:
		return groupUse{group: c.Group, none: c.Op == proto.GroupDestroy || c.Op == proto.GroupCreate}
	case *proto.StreamReadGroup:
		return groupUse{group: c.Group}
	case *proto.StreamClaim:
		return groupUse{group: c.Group}
	case *proto.StreamAutoClaim:
		return groupUse{group: c.Group}
	case *proto.StreamNack:
		return groupUse{group: c.Group}
	}
	return groupUse{}
}
