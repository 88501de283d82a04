package handle

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/date"
)

// Date calls store.State.Date.
func (h *Handle) Date() date.State {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	return h.Shard.Store.Date()
}

// SetDate returns a proto.SetDate.
func (*Handle) SetDate(offset int64, cause date.Cause) proto.Command {
	return &proto.SetDate{Offset: offset, Outage: cause == date.Outage, Reset: cause == date.Reset}
}

// SetDateKind returns the kind of that command.
func (*Handle) SetDateKind() proto.Kind { return proto.CmdSetDate }
