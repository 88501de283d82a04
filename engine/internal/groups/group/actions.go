package group

import (
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// PastAction is what a node remembers for the timeline of a message that was cancelled, dropped or redriven. The group
// itself forgets a message's errors when it finishes with it, and keeps no time of these actions.
type PastAction struct {
	group, off uint64
	// RedrivenAt is the time of the last redrive, and EndedAt that of a cancellation or drop. Each may be 0.
	RedrivenAt, EndedAt int64
	// The others are as they were at the last action, or when a redriven message ended.
	Outcome           proto.LossReason
	Count             uint32
	DeliveredAt       int64
	Error, FirstError string
}

// actionSlot returns the slot of a message, which may hold another's action.
func (p *PastLeases) actionSlot(group, off uint64) *PastAction {
	return &p.actions[slotOf(group, off)%limits.PastActionsMax]
}

// Action returns what the node remembers of a message, or the zero value.
func (p *PastLeases) Action(group, off uint64) PastAction {
	if p.actions != nil {
		if a := p.actionSlot(group, off); a.group == group && a.off == off {
			return *a
		}
	}
	return PastAction{}
}

// recordAction is called before a message is redriven or gets its outcome. m is nil if it was never delivered.
func (l *Leases) recordAction(off uint64, m *life.Message, outcome proto.LossReason) {
	g, p := l.g, &l.g.set.Past
	if p.Last == nil {
		return
	}
	a := PastAction{group: g.Inc, off: off, RedrivenAt: p.Action(g.Inc, off).RedrivenAt, Outcome: outcome}
	if m != nil && m.DeadLetter() && outcome == proto.NotLost {
		a.RedrivenAt = g.now()
	}
	if outcome == proto.Cancelled || outcome == proto.LostDropped {
		a.EndedAt = g.now()
	}
	if m != nil {
		a.Count, a.DeliveredAt, a.Error, a.FirstError = m.Count(), m.DeliveredAt(), g.Unacked.LastError(off, m), g.Unacked.FirstError(off, m)
	}
	if p.actions == nil {
		p.actions = make([]PastAction, limits.PastActionsMax)
	}
	*p.actionSlot(g.Inc, off) = a
}
