package engine

import (
	"strings"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// A message is spent when the lease of its last allowed delivery (MaxDeliveries) has expired. Nothing is written at that moment: the state
// follows from the deadline, the count and the settings. Folding later converts the entry, and the canonical encoding always shows the
// converted form, so replicas that fold at different times have equal state. A group is folded completely before its settings change.

// spent reports whether the lease of the message's last allowed delivery ended by now, and before the message expired.
func (g *group) spent(l *lease, now int64) bool {
	most := g.settings.MaxDeliveries
	return most > 0 && l.state == leased && l.deadline <= now && l.deadline < l.expiry && l.count-l.base >= most
}

// parks reports whether a message that is out of deliveries becomes a dead letter. A deleted message does not, since it could be neither
// shown nor redriven.
func (g *group) parks(off uint64) bool {
	return g.settings.Park && (*g.level < feature.Level2 || !g.topic.Removed(off))
}

// parkedForm returns l converted to a dead letter.
func (g *group) parkedForm(l *lease, why proto.ParkReason) lease {
	p := *l
	p.state, p.flags, p.routed, p.consumer, p.why, p.coalesced = parked, 0, false, 0, why, false
	if keep := g.settings.ParkedRetention.Milliseconds(); keep > 0 && p.expiry != order.Never {
		if until := p.deadline + keep; until > p.expiry {
			p.expiry, p.kept = until, true
		}
	}
	return p
}

// giveUp turns an entry that is out of deliveries into a dead letter, or counts it as lost.
func (g *group) giveUp(off uint64, l *lease, now int64, why proto.ParkReason) {
	if !g.parks(off) {
		g.lose(g.lossOnGiveUp(), 1)
		if g.passed(off, l.dep) || l.expiry <= now {
			g.remove(off, l)
		} else {
			g.settleAhead(off, l)
		}
		return
	}
	p := g.parkedForm(l, why)
	if p.expiry <= now {
		g.forfeit(off, l, g.lossOnGiveUp())
		return
	}
	if !p.noted() {
		g.note(off, nil)
	}
	if l.flags&flagLapsed == 0 {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.own(off, l, nil)
	}
	later := p.expiry != l.expiry
	*l = p
	g.touch(off) // the stored row may name a consumer that is deleted later
	if l.kept {
		g.keep(off)
	}
	g.countParked(1)
	if later {
		g.schedule(&g.expiring, order.Timer{At: p.expiry, Off: off})
	}
}

// view returns the entry as it would be after folding up to now, and false if folding would remove it.
func (g *group) view(off uint64, l *lease, now int64) (lease, bool) {
	v := *l
	switch {
	case !g.spent(l, now):
	case g.parks(off):
		v = g.parkedForm(l, proto.ParkLeaseExpired)
	case g.passed(off, l.dep):
		return v, false
	default:
		v.state, v.flags, v.deadline, v.routed, v.consumer = settledAhead, 0, order.Never, false, 0
	}
	return v, v.expiry > now
}

// park ends an entry's lease now and makes it a dead letter, or counts it as lost.
func (g *group) park(off uint64, l *lease, now int64, why proto.ParkReason) {
	l.deadline = now
	g.giveUp(off, l, now, why)
	g.dirty = true
	if g.find(off) != nil {
		g.touch(off)
	}
}

// exhausted reports whether a pending entry has used all its allowed deliveries.
func (g *group) exhausted(l *lease) bool {
	most := g.settings.MaxDeliveries
	return most > 0 && l.count-l.base >= most
}

// lastDelivery reports that the next delivery of an entry is the last that the group allows.
func (g *group) lastDelivery(l *lease) bool {
	most := g.settings.MaxDeliveries
	return most > 0 && l.count-l.base >= most-1
}

// exhaust is park for an entry that is either leased or released.
func (g *group) exhaust(off uint64, l *lease, now int64, why proto.ParkReason) {
	if l.state == released {
		l.state, l.flags = leased, flagLapsed // treat it as an expired lease
	}
	g.park(off, l, now, why)
}

// noted reports whether the entry's stored error belongs to its last delivery. If a dead letter's last delivery ended without a release,
// the error is from an earlier one.
func (l *lease) noted() bool {
	return l.state != parked || l.why == proto.ParkUnknown || l.why == proto.ParkReleased
}

// noteOf returns the error text from the entry's last release, if any. l must be the entry's current view.
func (g *group) noteOf(off uint64, l *lease) string {
	if c := g.chunk(off); c != nil && g.noteBytes > 0 && l.noted() {
		return g.pager.open(c).notes[uint16(off-c.base)]
	}
	return ""
}

// note stores the last error of a resident entry; empty text clears it. Text that would exceed the group's byte limit is dropped.
func (g *group) note(off uint64, text []byte) {
	if g.noteBytes == 0 && len(text) == 0 {
		return
	}
	c := g.chunk(off)
	low := uint16(off - c.base)
	g.noteBytes -= len(c.notes[low])
	delete(c.notes, low)
	if g.noteBytes+len(text) <= limits.ReasonsPerGroupBytesMax {
		c.setNote(low, string(text))
		g.noteBytes += len(text)
	}
}

// matchesFilter reports whether a dead letter satisfies the filter's time and error conditions.
func matchesFilter(f *proto.ParkedFilter, g *group, off uint64, l *lease, wallWhen func(int64) int64) bool {
	at := wallWhen(l.deadline)
	return (f.Since == 0 || at >= f.Since) && (f.Until == 0 || at < f.Until) && (f.Error == "" || strings.Contains(g.noteOf(off, l), f.Error))
}

// parkedFrom visits the dead letters at or after offset from, in order, until visit returns false.
func (g *group) parkedFrom(from uint64, now int64, visit func(off uint64, l *lease) bool) {
	from = max(from, g.topic.First)
	for c := range g.chunksIn(from, order.Endless) {
		if c.mayBeParked(now) && !g.scanChunk(c, from, func(off uint64, l *lease) bool {
			v, ok := g.view(off, l, now)
			return !ok || v.state != parked || g.topic.Removed(off) || visit(off, &v)
		}) {
			return
		}
	}
}

// selectDeadLetters returns the offsets of up to limit dead letters that match f, and the offset to resume from (0 at the end).
func (gs *groupState) selectDeadLetters(g *group, f *proto.ParkedFilter, from uint64, limit int, now int64) (offs []uint64, next uint64, err error) {
	if len(f.IDs) > 0 || len(f.Streams) > 0 {
		// Look the IDs up directly instead of scanning the dead letters.
		seen := make(map[uint64]bool)
		take := func(off uint64, l *lease) {
			if l == nil || seen[off] || off < from || len(offs) == limit || g.topic.Removed(off) {
				return
			}
			if v, ok := g.view(off, l, now); ok && v.state == parked && matchesFilter(f, g, off, &v, gs.WallWhen) {
				seen[off] = true
				offs = append(offs, off)
			}
		}
		for _, id := range f.IDs {
			off, ok, err := gs.Topics.OffsetOf(g.topic, id)
			if err != nil {
				return nil, 0, err
			}
			if ok {
				take(off, g.find(off))
			}
		}
		for _, id := range f.Streams {
			take(g.findWith(id, func(off uint64, l *lease) bool {
				v, ok := g.view(off, l, now)
				return ok && v.state == parked
			}))
		}
		return offs, 0, nil
	}
	looks := gs.ScanLimit()
	g.parkedFrom(from, now, func(off uint64, l *lease) bool {
		if looks--; looks < 0 {
			next = off
			return false
		}
		if !matchesFilter(f, g, off, l, gs.WallWhen) {
			return true
		}
		if len(offs) == limit {
			next = off
			return false
		}
		offs = append(offs, off)
		return true
	})
	return offs, next, nil
}

func applyParked(sh *shardState, r *proto.Reader, res *proto.Result) error {
	c := r.ParkedCommand()
	if r.Err() != nil || c.Op != proto.Redrive && c.Op != proto.Drop || c.Max < 1 || len(c.Filter.IDs)+len(c.Filter.Streams) > limits.ParkedPerCommandMax {
		res.Code = errs.BadRequest
		return nil
	}
	g, code := sh.Groups.find(c.Topic, c.Group)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.raiseVersion()
	now, at := sh.Stamp.Cluster, sh.CommandTime().Cluster
	g.fold(now, foldAll)
	offs, next, err := sh.Groups.selectDeadLetters(g, &c.Filter, c.From, min(c.Max, limits.ParkedPerCommandMax), now)
	if err != nil {
		return err
	}
	res.Count, res.Next = int64(len(offs)), next
	if c.DryRun {
		return nil
	}
	for _, off := range offs {
		l := g.find(off)
		switch c.Op {
		case proto.Redrive:
			g.countParked(-1)
			l.state, l.deadline, l.base = released, at, l.count
			g.touch(off)
			g.schedule(&g.pending, order.Timer{At: at, Off: off})
		case proto.Drop:
			g.acked++
			g.lose(proto.LostDropped, 1)
			sh.Groups.noteAcknowledged(g, off)
			if g.passed(off, l.dep) {
				g.remove(off, l)
			} else {
				g.countParked(-1)
				g.settled++
				l.state, l.deadline = settledAhead, order.Never
				g.touch(off)
			}
		}
	}
	sh.DirtyBytes.Add(int64(24 * len(offs)))
	sh.Groups.recheckWaiters(g)
	return nil
}
