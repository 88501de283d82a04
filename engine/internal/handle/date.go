package handle

import "tercet.dev/tercet/engine/internal/proto"

// DateOffset returns store.State.DateOffset.
func (h *Handle) DateOffset() int64 {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	return h.Shard.Store.DateOffset
}

// SetDate returns a proto.SetDate.
func (*Handle) SetDate(offset int64, outage bool) proto.Command {
	return &proto.SetDate{Offset: offset, Outage: outage}
}
