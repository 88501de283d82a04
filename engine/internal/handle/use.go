package handle

import (
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/contract/large"
)

// A groupUse says what a command needs of its topic's groups.
type groupUse struct {
	// group is empty if the command may use all of them, and none is set if it depends on the entries of none.
	group string
	none  bool
	// onlyFolds is set if the command can be applied during a cleanup.
	onlyFolds, publishes bool
	settles              settled
}

// settled names the stream entries whose leases a command ends or renews.
type settled struct {
	key, group string
	ids        []proto.StreamID
}

// usesOf returns what an encoded command, or each part of a transaction, needs of a topic's groups.
func usesOf(command []byte, info *proto.CommandInfo, topic string) (uses []groupUse) {
	if info.Kind != proto.CmdExec {
		return []groupUse{useOf(command, info)}
	}
	decoded, _ := proto.DecodeCommand(command)
	exec, ok := decoded.(*proto.Exec)
	if !ok {
		return nil
	}
	var part []byte
	for _, op := range exec.Ops {
		var use groupUse
		if op.Query != nil {
			part = proto.AppendQuery(part[:0], op.Query)
		} else {
			part = op.Command.AppendTo(part[:0])
			if inner, err := proto.Inspect(part); err == nil {
				use = useOf(part, &inner)
			}
		}
		use.none = use.none || !large.Names(part, topic)
		uses = append(uses, use)
	}
	return uses
}

// needs reports whether any of the uses would fold a group, and whether any would finish its cleanup.
func needs(uses []groupUse, g *group.Group) (folds, cleans bool) {
	for _, use := range uses {
		if !use.none && (use.group == "" || use.group == g.Name) && (!use.publishes || g.FoldsOnAppend()) {
			folds, cleans = true, cleans || !use.onlyFolds
		}
	}
	return folds, cleans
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
	}
	decoded, _ := proto.DecodeCommand(command)
	switch c := decoded.(type) {
	case *proto.StreamAck:
		if c.Delete {
			return groupUse{onlyFolds: true, settles: settled{c.Key, c.Group, c.IDs}}
		}
		return groupUse{group: c.Group, onlyFolds: true, settles: settled{c.Key, c.Group, c.IDs}}
	case *proto.StreamGroup:
		return groupUse{group: c.Group, none: c.Op == proto.GroupDestroy || c.Op == proto.GroupCreate}
	case *proto.StreamReadGroup:
		return groupUse{group: c.Group}
	case *proto.StreamClaim:
		return groupUse{group: c.Group, settles: settled{c.Key, c.Group, c.IDs}}
	case *proto.StreamAutoClaim:
		return groupUse{group: c.Group}
	case *proto.StreamNack:
		return groupUse{group: c.Group}
	}
	return groupUse{}
}
