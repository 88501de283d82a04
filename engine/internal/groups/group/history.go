package group

import (
	"math"

	"tercet.dev/tercet/engine/proto"
)

// PastLease records a message's last lease, for its timeline. Until the message is acknowledged or lost, only the consumer name, By, is
// filled in.
type PastLease struct {
	Group, Off, Epoch uint64
	By                *string
	Granted, Until    int64
	Count, Consumer   uint32
}

// pastLeasesMax is the capacity of the hash table of recent leases.
const pastLeasesMax = 1 << 16

// pastNamesMax is the maximum number of interned consumer names.
const pastNamesMax = 1024

// pastLeases is a fixed-size hash table of recent leases in all groups of a shard; a new lease overwrites any older one in its slot.
// It is local to the node and lost on restart.
type pastLeases struct {
	stamp *proto.Stamp
	Last  []PastLease
	// names interns the consumer names, which repeat often.
	names map[string]*string
}

func (p *pastLeases) Slot(group, off uint64) *PastLease {
	return &p.Last[(group*0x9e3779b97f4a7c15>>32+off)%pastLeasesMax]
}

// RecordConsumer records the name of the consumer that received the deliveries.
func (p *pastLeases) RecordConsumer(ds []proto.Delivery, by []byte) {
	if len(by) == 0 {
		return
	}
	name := p.names[string(by)]
	if name == nil {
		if len(p.names) >= pastNamesMax || p.names == nil {
			p.names = make(map[string]*string)
		}
		text := string(by)
		name = &text
		p.names[text] = name
	}
	for i := range ds {
		r := &ds[i].Receipt
		*p.Slot(r.Group, r.Offset) = PastLease{Group: r.Group, Off: r.Offset, Epoch: r.Epoch, By: name}
	}
}

// By returns the name of the consumer that held a lease, or "" if it is unknown.
func (p *pastLeases) By(group, off, epoch uint64) string {
	if l := p.Slot(group, off); l.Group == group && l.Off == off && l.Epoch == epoch && l.By != nil {
		return *l.By
	}
	return ""
}

// recordLastLease records a message's last lease when the group finishes with it. It skips dead letters, which no longer have a consumer.
func (g *Group) recordLastLease(off uint64, l *Lease) {
	if g.past == nil || g.fork != nil || l.Idle() {
		return
	}
	now := g.past.stamp.Cluster
	if l.count != math.MaxUint32 { // XNACK FATAL sets the count to the maximum
		g.Counts.note(now, int64(l.count))
	}
	p := g.past.Slot(g.Inc, off)
	if p.Group != g.Inc || p.Off != off || p.Epoch != l.epoch {
		p.By = nil
	}
	*p = PastLease{g.Inc, off, l.epoch, p.By, l.deliveredAt, min(l.deadline, now), l.count, l.consumer}
}

// peak tracks the maximum of a value over the current and the previous minute of cluster time. It is local to the node.
type peak struct{ minute, now, before int64 }

func (p *peak) turn(now int64) {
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

func (p *peak) note(now, value int64) {
	p.turn(now)
	p.now = max(p.now, value)
}

func (p peak) Greatest(now int64) int64 {
	p.turn(now)
	return max(p.now, p.before)
}
