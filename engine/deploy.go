package engine

import (
	"encoding/binary"
	"errors"
	"sort"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// partition is a group's delivery state for one deployment.
type partition struct {
	// next is the deployment's cursor: the first offset not yet examined for it.
	next uint64
	// open holds the offset ranges that the group's cursor skipped while the deployment was excluded. The deployment's messages in them
	// are undelivered regardless of the cursors. The ranges are sorted and disjoint, and the last is endless while the exclusion lasts.
	open []span
}

// span is a range of offsets. after is the group's stream position when the span began; messages at or below it are not delivered.
type span struct {
	from, to uint64
	after    proto.StreamID
}

// excluded reports whether receives without a deployment skip this deployment's messages.
func (p *partition) excluded() bool {
	return len(p.open) > 0 && p.open[len(p.open)-1].to == order.Endless
}

// behind reports whether the deployment is no longer excluded but still has spans to deliver below the group's cursor.
func (p *partition) behind() bool { return len(p.open) > 0 && !p.excluded() }

// keeps reports whether off lies in a span, and so is undelivered regardless of the cursors.
func (p *partition) keeps(off uint64) bool {
	for i := range p.open {
		if s := &p.open[i]; off < s.to {
			return off >= s.from
		}
	}
	return false
}

// passed reports whether the group's cursor or the deployment's cursor has passed the message at off.
func (g *group) passed(off, dep uint64) bool {
	if dep == 0 || g.parts == nil {
		return off < g.next
	}
	p := g.parts[dep]
	switch {
	case p == nil:
		return off < g.next
	case p.keeps(off):
		return false
	}
	return off < g.next || off < p.next || p.excluded()
}

// unread returns the first range of offsets at or after off that no cursor has passed for the deployment. Only messages with a stream
// ID above after are deliverable in that range.
func (g *group) unread(dep, off uint64) (from, to uint64, after proto.StreamID) {
	if p := g.parts[dep]; p != nil {
		for i := range p.open {
			if s := &p.open[i]; off < s.to {
				return max(off, s.from), s.to, s.after
			}
		}
		off = max(off, p.next)
	}
	return max(off, g.next), order.Endless, g.pos
}

// reaches reports whether a message that no cursor has passed has a stream ID above the group's position, and so is deliverable.
func (g *group) reaches(b *block.Block, i uint32) bool {
	_, _, after := g.unread(b.Dep(i), b.Base+uint64(i))
	return proto.Less(after, b.StreamOf(i))
}

// unreadOf returns the deployment's first live message at or after off that no cursor has passed, or a nil block. It also returns the
// stream ID that the message must exceed to be deliverable. The group may already have received the message by ID.
func (gs *groupState) unreadOf(g *group, dep, off uint64, now int64) (*block.Block, uint32, proto.StreamID, error) {
	for {
		from, to, after := g.unread(dep, off)
		b, i, err := gs.Topics.NextOf(g.topic, dep, from, now)
		if err != nil || b == nil {
			return nil, 0, after, err
		}
		if off = b.Base + uint64(i); off < to {
			return b, i, after, nil
		}
	}
}

// end returns the end of the last span.
func (p *partition) end() uint64 { return p.open[len(p.open)-1].to }

// excluded reports whether receives without a deployment skip the messages of dep.
func (g *group) excluded(dep uint64) bool {
	return dep != 0 && g.excludes != nil && g.excludes[dep]
}

// compile rebuilds the set of excluded deployments from the group's settings.
func (g *group) compile() {
	g.excludes = nil
	for _, name := range g.settings.ExcludeDeployments {
		if g.excludes == nil {
			g.excludes = make(map[uint64]bool)
		}
		g.excludes[proto.Deployment(name)] = true
	}
}

// skips returns how many messages, starting at the i-th, a receive without a deployment skips: those of an excluded deployment, or
// those that their deployment's cursor has passed.
func (g *group) skips(b *block.Block, i uint32) uint32 {
	if g.excludes == nil && g.parts == nil {
		return 0
	}
	dep := b.Dep(i)
	if dep == 0 {
		return 0
	}
	end := b.DepEnd(i)
	if g.excluded(dep) {
		return end - i
	}
	if p := g.parts[dep]; p != nil && b.Base+uint64(i) < p.next {
		return uint32(min(uint64(end), p.next-b.Base)) - i
	}
	return 0
}

// looksMax is the maximum number of runs of messages that one receive without a deployment skips. The next receive continues from
// there.
const looksMax = 1000

// partition returns the group's state for a deployment, creating it if needed, or the error code that prevents that. The group must be
// folded.
func (gs *groupState) partition(g *group, dep uint64) (*partition, errs.Code, error) {
	if p := g.parts[dep]; p != nil {
		return p, errs.OK, nil
	}
	if len(g.parts) >= 64 {
		if err := gs.forgetParts(g); err != nil {
			return nil, errs.OK, err
		}
	}
	if len(g.parts) >= limits.DeploymentsPerGroupMax {
		return nil, errs.TooManyGroups, nil
	}
	if g.parts == nil {
		g.parts = make(map[uint64]*partition)
	}
	p := &partition{}
	g.parts[dep] = p
	g.dirty = true
	return p, errs.OK, nil
}

// pass advances a deployment's cursor and spans to next. The messages passed must be delivered, gone or already acknowledged.
func (g *group) pass(dep uint64, p *partition, next uint64) {
	first, _, _ := g.unread(dep, 0)
	if first >= next {
		return
	}
	visit := func(off uint64, l *lease) {
		if l.dep != dep || g.passed(off, dep) {
			return
		}
		if l.state == settledAhead {
			g.remove(off, l)
		} else {
			g.ahead--
		}
	}
	if g.ahead > 0 {
		for c := range g.chunksIn(first, next) {
			if !c.evicted() || c.summary.has(func(k entryClass) bool { return k.dep == dep }) {
				g.eachIn(c, first, next, visit)
			}
		}
	}
	was := p.behind()
	for len(p.open) > 0 && p.open[0].to <= next {
		p.open = p.open[1:]
	}
	if len(p.open) > 0 {
		p.open[0].from = max(p.open[0].from, next)
	} else {
		p.open = nil
		p.next = max(p.next, next)
	}
	if was && !p.behind() {
		g.behind--
	}
	g.dirty = true
}

// passGone advances a deployment's cursor to its first live message and returns that message, or a nil block.
func (gs *groupState) passGone(g *group, dep uint64, p *partition) (*block.Block, uint32, error) {
	b, i, _, err := gs.unreadOf(g, dep, 0, gs.Stamp.Cluster)
	switch {
	case err != nil:
	case b != nil:
		g.pass(dep, p, b.Base+uint64(i))
	case p.behind():
		g.pass(dep, p, p.end())
	default:
		g.pass(dep, p, g.topic.Next)
	}
	return b, i, err
}

// spansMax is the maximum number of past exclusions of one deployment that still have undelivered messages.
const spansMax = 64

// exclude applies the excluded deployments of s, before s becomes the group's settings. A newly excluded deployment gets an endless
// span from the cursor, and the span of one that is no longer excluded ends at the cursor.
func (gs *groupState) exclude(g *group, s *proto.GroupSettings) (errs.Code, error) {
	wanted := make(map[uint64]bool, len(s.ExcludeDeployments))
	for _, name := range s.ExcludeDeployments {
		wanted[proto.Deployment(name)] = true
	}
	if len(wanted) == 0 && g.excludes == nil {
		return errs.OK, nil
	}
	// Drop empty spans and redundant cursors first, so that they do not count against the limits.
	for _, dep := range order.SortedKeys(g.parts) {
		p := g.parts[dep]
		if len(p.open) == 0 {
			continue
		}
		if _, _, err := gs.passGone(g, dep, p); err != nil {
			return errs.OK, err
		}
	}
	if err := gs.forgetParts(g); err != nil {
		return errs.OK, err
	}
	added := 0
	for dep := range wanted {
		switch p := g.parts[dep]; {
		case p == nil:
			added++
		case !p.excluded() && len(p.open) >= spansMax:
			return errs.Overloaded, nil
		}
	}
	if len(g.parts)+added > limits.DeploymentsPerGroupMax {
		return errs.TooManyGroups, nil
	}
	if g.parts == nil {
		g.parts = make(map[uint64]*partition)
	}
	for dep := range wanted {
		p := g.parts[dep]
		if p == nil {
			p = &partition{}
			g.parts[dep] = p
		}
		if p.excluded() {
			continue
		}
		p.open = append(p.open, span{from: max(g.next, p.next), to: order.Endless, after: g.pos})
		p.next = 0
	}
	for dep, p := range g.parts {
		if wanted[dep] || !p.excluded() {
			continue
		}
		last := &p.open[len(p.open)-1]
		if last.from < g.next {
			last.to = g.next
			continue
		}
		p.next = last.from
		if p.open = p.open[:len(p.open)-1]; len(p.open) == 0 {
			p.open = nil
		}
	}
	g.countBehind()
	return errs.OK, nil
}

// reopen resets all deployment cursors after the group's cursor was repositioned. Excluded deployments stay excluded.
func (g *group) reopen() {
	g.parts, g.behind = nil, 0
	g.resetKeyed()
	for dep := range g.excludes {
		if g.parts == nil {
			g.parts = make(map[uint64]*partition)
		}
		g.parts[dep] = &partition{open: []span{{from: g.next, to: order.Endless, after: g.pos}}}
	}
}

func (g *group) countBehind() {
	g.behind = 0
	for _, p := range g.parts {
		if p.behind() {
			g.behind++
		}
	}
}

// forgetParts drops redundant deployment cursors: those with no live message between the group's cursor and themselves.
func (gs *groupState) forgetParts(g *group) error {
	if len(g.parts) == 0 {
		return nil
	}
	b, i, err := gs.Topics.FirstLive(g.topic, nil, g.next, gs.Stamp.Cluster, false)
	if err != nil {
		return err
	}
	first := g.topic.Next
	if b != nil {
		first = b.Base + uint64(i)
	}
	for d, p := range g.parts {
		if len(p.open) == 0 && p.next <= first {
			delete(g.parts, d)
		}
	}
	g.countAhead() // dead letters that outlive their messages may have been passed only by a dropped cursor
	return nil
}

func (g *group) appendParts(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(g.parts)))
	for _, d := range order.SortedKeys(g.parts) {
		p := g.parts[d]
		b = binary.LittleEndian.AppendUint64(b, d)
		b = binary.AppendUvarint(b, p.next)
		b = binary.AppendUvarint(b, uint64(len(p.open)))
		for _, s := range p.open {
			b = binary.AppendUvarint(b, s.from)
			b = binary.AppendUvarint(b, s.to)
			b = proto.AppendStreamID(b, s.after)
		}
	}
	return b
}

func (g *group) parseParts(r *proto.Reader) {
	n := r.Count(10)
	if n > 0 {
		g.parts = make(map[uint64]*partition, n)
	}
	for range n {
		d := r.Uint64()
		p := &partition{next: r.Uvarint()}
		for range r.Count(4) {
			s := span{from: r.Uvarint(), to: r.Uvarint(), after: r.StreamID()}
			if k := len(p.open); s.from > s.to || k > 0 && s.from < p.open[k-1].to {
				r.Fail()
				return
			}
			p.open = append(p.open, s)
		}
		g.parts[d] = p
	}
	if len(g.parts) != n {
		r.Fail()
	}
	g.countBehind()
}

// readyOf counts a deployment's undelivered messages in the group. It reads a bounded number of blocks and extrapolates over the rest.
func readyOf(gs *groupState, g *group, dep uint64, now int64) (count uint64, err error) {
	off, first := uint64(0), uint64(order.Endless)
	for range 2 * looksMax {
		b, i, after, err := gs.unreadOf(g, dep, off, now)
		if err != nil || b == nil {
			return count, err
		}
		first = min(first, b.Base+uint64(i))
		for ; i < b.Count; i++ {
			at := b.Base + uint64(i)
			if b.Dep(i) == dep && b.Expiry(i) > now && !g.topic.Removed(at) && !g.passed(at, dep) && g.find(at) == nil && proto.Less(after, b.StreamOf(i)) {
				count++
			}
		}
		off = b.End()
	}
	rest := sort.Search(int(g.topic.Next-off), func(n int) bool {
		b, _, _, failed := gs.unreadOf(g, dep, off+uint64(n), now)
		err = errors.Join(err, failed)
		return b == nil
	})
	return count + count*uint64(rest)/(off-first), err
}

// readyOfAll counts the group's undelivered messages in all deployments and returns the first one's offset. For each deployment with
// spans it reads a bounded number of blocks below the group's cursor.
func readyOfAll(gs *groupState, g *group, now int64) (count, first uint64, err error) {
	t := g.topic
	first = order.Endless
	note := func(off uint64, n uint64) {
		count += n
		first = min(first, off)
	}
	for _, dep := range order.SortedKeys(g.parts) {
		p := g.parts[dep]
		for off, looks := uint64(0), 2*looksMax; len(p.open) > 0 && looks > 0; looks-- {
			b, i, after, err := gs.unreadOf(g, dep, off, now)
			if err != nil {
				return 0, 0, err
			}
			if b == nil || b.Base+uint64(i) >= g.next {
				break
			}
			for off = b.Base + uint64(i); off < min(b.End(), g.next); off++ {
				i := uint32(off - b.Base)
				if b.Dep(i) == dep && b.Expiry(i) > now && !t.Removed(off) && p.keeps(off) && g.find(off) == nil && proto.Less(after, b.StreamOf(i)) {
					note(off, 1)
				}
			}
		}
	}
	n, at, err := countBacklog(gs.Topics, g, 2*looksMax, now)
	note(at, n)
	return count, first, err
}
