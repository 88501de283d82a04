package handle

import (
	"slices"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/keyed"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/contract/large"
)

// expiryUnseenMax is the time, in ms, whose expired messages a receive may have to pass unprepared.
const expiryUnseenMax = 100

// settleMargin is how long, in ms, before the end of a lease its Settle stops waiting. It covers a slow entry and a resend.
const settleMargin = 5000

// leaseSearchMax bounds the groups that LeaseEndsSoon examines. It cannot look keys up, because a script's request is opaque.
const leaseSearchMax = 10_000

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

// MustWait reports whether a command would have to finish a cleanup, or to fold a group of the topic that is overdue at a time.
func (h *Handle) MustWait(command []byte, topic string, at int64) bool {
	info, err := proto.Inspect(command)
	if err != nil || info.Kind == proto.CmdTopicDelete || info.Kind == proto.CmdGroupDelete {
		return false
	}
	uses := usesOf(command, &info, topic)
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	t := h.Shard.Topics.ByName[topic]
	if t == nil || slices.ContainsFunc(uses, func(use groupUse) bool { return h.idNearDeadline(use.settles, at) }) {
		return false
	}
	for _, g := range group.Of(t).ByInc { // map order does not matter
		folds, cleans := needs(uses, g)
		switch {
		case !folds:
		case info.Kind == proto.CmdSettle:
			return h.Shard.Groups.Overdue(g, at) && !h.nearDeadline(command, g, at)
		case cleans && g.CleaningUp(), h.Shard.Groups.Overdue(g, at):
			return true
		}
	}
	return false
}

// LeaseEndsSoon reports whether waiting could cost a script a lease in a topic that it names.
func (h *Handle) LeaseEndsSoon(script []byte, now int64) bool {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	left := leaseSearchMax
	for name, t := range h.Shard.Topics.ByName { // map order does not matter
		groups := group.Of(t).ByInc
		if left -= max(len(groups), 1); left < 0 {
			return true
		}
		for _, g := range groups {
			if g.AnyLeaseMayEnd(now+settleMargin) && large.Names(script, name) {
				return true
			}
		}
	}
	return false
}

// idNearDeadline is nearDeadline for XACK and XCLAIM.
func (h *Handle) idNearDeadline(s settled, arrived int64) bool {
	g, _ := h.Shard.Groups.Find(s.key, s.group)
	until := max(arrived, h.Shard.Store.Stamp.Cluster) + settleMargin
	return g != nil && slices.ContainsFunc(s.ids, func(id proto.StreamID) bool { return g.LeaseOfIDMayEnd(id, arrived, until) })
}

// nearDeadline reports whether waiting could cost a Settle one of the leases that it had on arrival.
func (h *Handle) nearDeadline(settle []byte, g *group.Group, arrived int64) bool {
	_, r, _ := proto.OpenCommand(settle)
	var v proto.SettleView
	v.Parse(&r)
	for range v.Count {
		receipt := r.Receipt()
		if g.LeaseMayEnd(receipt.Offset, arrived, max(arrived, h.Shard.Store.Stamp.Cluster)+settleMargin) {
			return true
		}
	}
	return false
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
	if g, _ := h.Shard.Groups.Find(ref.Topic, ref.Group); g != nil && !g.Keyed() && h.Shard.Groups.RestoresInSteps(g) {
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
