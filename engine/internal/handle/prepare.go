package handle

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/large"
	"tercet.dev/tercet/engine/proto/trait"
)

// expiryUnseenMax is the time, in ms, whose expired messages a receive may have to pass unprepared.
const expiryUnseenMax = 100

// LargeTopics implements large.Source.
func (h *Handle) LargeTopics() large.Topics { return h.Shard.Groups.LargeTopics() }

// BusyTopics calls group.Set.BusyTopics.
func (h *Handle) BusyTopics(now int64) []string {
	if !h.Shard.Groups.MayBeBusy(now) {
		return nil
	}
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	return h.Shard.Groups.BusyTopics(now)
}

// MustWait reports whether a command should wait for a group of its own that is cleaning up, or is overdue at a time.
func (h *Handle) MustWait(use trait.Use, at int64) bool {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	return h.Shard.Groups.MustWait(use, at)
}

// MayCleanUp calls group.Set.MayCleanUp for the groups of a topic.
func (h *Handle) MayCleanUp(topic []byte) bool {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	if t := h.Shard.Topics.ByName[string(topic)]; t != nil {
		for _, g := range group.Of(t).ByInc { // map order does not matter
			if h.Shard.Groups.MayCleanUp(g) {
				return true
			}
		}
	}
	return false
}

// Restoration returns the command that begins a cleanup for which XREADGROUP should wait, or nil.
func (h *Handle) Restoration(ref proto.GroupRef) proto.Command {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	gs := h.Shard.Groups
	if g, _ := gs.Find(ref.Topic, ref.Group); g != nil && !g.Keyed() && !gs.Busy(g) && gs.RestoresInSteps(g) {
		return &proto.Prepare{Topic: ref.Topic, Group: ref.Group, Restore: true}
	}
	return nil
}

// Preparation calls keyed.Reserve.
func (h *Handle) Preparation(receive []byte, now int64, reordered bool) proto.Command {
	info, err := proto.Inspect(receive)
	if err != nil {
		return nil
	}
	wanted := proto.Prepare{Topic: string(info.Topic), Group: string(info.Group)}
	if kind, r, _ := proto.OpenCommand(receive); kind == proto.CmdReceive {
		var v proto.ReceiveView
		v.Parse(&r)
		wanted.Deployment, wanted.Keys = string(v.Deployment), uint64(v.Max)
	}
	st := h.Shard.Store
	st.Mu.Lock()
	defer st.Mu.Unlock()
	defer st.RecoverPageFault(nil)
	if st.Err() != nil {
		return nil
	}
	if step := keyed.Reserve(h.Shard.Groups, wanted, reordered || now > st.Stamp.Cluster+expiryUnseenMax); step != nil {
		return step
	}
	return nil
}
