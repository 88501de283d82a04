package group

import (
	"math"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/proto"
)

// PastLease records a message's last lease, for its timeline. Until the message is acknowledged or lost, only the
// consumer's name, By, is filled in.
type PastLease struct {
	Group, Off, Epoch uint64
	By                *string
	Granted, Until    int64
	Count, Consumer   uint32
}

const (
	pastLeasesMax = 1 << 16
	pastNamesMax  = 1024
)

// PastLeases is a hash table of the recent leases in all groups of a shard, in which a new lease overwrites any older
// one in its slot. It is local to the node, and lost on restart.
type PastLeases struct {
	// Last is nil in a script's private copy.
	Last []PastLease
	// names interns the consumers' names, which repeat often.
	names map[string]*string
	// actions is a smaller table of the same kind. It is nil until the first action.
	actions []PastAction
}

// Slot returns the slot of a message, which may hold another's lease.
func (p *PastLeases) Slot(group, off uint64) *PastLease {
	return &p.Last[slotOf(group, off)%pastLeasesMax]
}

func slotOf(group, off uint64) uint64 { return group*0x9e3779b97f4a7c15>>32 + off }

// RecordConsumer records the name of the consumer that has received the deliveries.
func (p *PastLeases) RecordConsumer(ds []proto.Delivery, by []byte) {
	if len(by) == 0 {
		return
	}
	name := p.names[string(by)]
	if name == nil {
		if len(p.names) >= pastNamesMax || p.names == nil {
			p.names = make(map[string]*string)
		}
		name = new(string(by))
		p.names[*name] = name
	}
	for i := range ds {
		r := &ds[i].Receipt
		*p.Slot(r.Group, r.Offset) = PastLease{Group: r.Group, Off: r.Offset, Epoch: r.Epoch, By: name}
	}
}

// By returns the name of the consumer that held a lease, or "" if it is unknown.
func (p *PastLeases) By(group, off, epoch uint64) string {
	if l := p.Slot(group, off); l.Group == group && l.Off == off && l.Epoch == epoch && l.By != nil {
		return *l.By
	}
	return ""
}

// recordLast records a message's last lease, which ends now at the latest.
func (l *Leases) recordLast(off uint64, m *life.Message, end int64) {
	g, now := l.g, l.g.now()
	if g.set.Past.Last == nil {
		return
	}
	if m.Count() != math.MaxUint32 { // XNACK FATAL sets the maximum
		l.Counts.note(now, int64(m.Count()))
	}
	p := g.set.Past.Slot(g.Inc, off)
	if p.Group != g.Inc || p.Off != off || p.Epoch != m.Epoch() {
		p.By = nil
	}
	if m.Returned() {
		end = m.DeliveredAt()
	}
	*p = PastLease{g.Inc, off, m.Epoch(), p.By, m.DeliveredAt(), min(end, now), m.Count(), m.Consumer()}
}

// A Peak is the maximum of a value over the current and the previous minute of cluster time. It is local to the node.
type Peak struct{ minute, now, before int64 }

func (p *Peak) turn(now int64) {
	const minute = 60_000
	switch now/minute - p.minute {
	case 0:
		return
	case 1:
		p.before = p.now
	default:
		p.before = 0
	}
	p.minute, p.now = now/minute, 0
}

func (p *Peak) note(now, value int64) {
	p.turn(now)
	p.now = max(p.now, value)
}

// Greatest returns the maximum as of now.
func (p Peak) Greatest(now int64) int64 {
	p.turn(now)
	return max(p.now, p.before)
}
