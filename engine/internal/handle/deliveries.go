package handle

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// DeliveryLimit returns 1 for XREADGROUP NOACK, and otherwise the lowest limit on deliveries among the groups.
func (h *Handle) DeliveryLimit(receive []byte, groups []proto.GroupRef) (limit uint64) {
	if proto.NoAckRead(receive) != nil {
		return 1
	}
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	for _, ref := range groups {
		if t := h.Shard.Topics.ByName[ref.Topic]; t != nil {
			if g := group.Of(t).ByName[ref.Group]; g != nil {
				limit = settings.Strictest(limit, uint64(g.FewestDeliveries()))
			}
		}
	}
	return limit
}

// Loaded is proto.Loaded.
func (*Handle) Loaded(ds []proto.Delivery, s *proto.StreamResult) bool { return proto.Loaded(ds, s) }
