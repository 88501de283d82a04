package group

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Partition is a group's delivery state for one deployment.
type Partition struct {
	// next is the deployment's cursor: the first offset not yet examined for it.
	next uint64
	// Open holds the offset ranges that the group's cursor skipped while the deployment was excluded. The deployment's messages in them
	// are undelivered regardless of the cursors. The ranges are sorted and disjoint, and the last ends at order.Endless while the exclusion lasts.
	Open []span
}

// span is a range of offsets that a group's cursor passed while a deployment was excluded. after is the group's last-delivered stream ID
// when the range began; messages with IDs up to it are not delivered.
type span struct {
	from, to uint64
	after    proto.StreamID
}

func (s span) append(b []byte) []byte {
	return proto.AppendStreamID(binary.AppendUvarint(binary.AppendUvarint(b, s.from), s.to), s.after)
}

func parseSpan(r *proto.Reader) span { return span{r.Uvarint(), r.Uvarint(), r.StreamID()} }

// excluded reports whether receives without a deployment skip this deployment's messages.
func (p *Partition) excluded() bool {
	return len(p.Open) > 0 && p.Open[len(p.Open)-1].to == order.Endless
}

// Behind reports whether the deployment is no longer excluded but still has skipped messages to deliver below the group's cursor.
func (p *Partition) Behind() bool { return len(p.Open) > 0 && !p.excluded() }

// Keeps reports whether off lies in a range that was skipped while the deployment was excluded, and so is undelivered regardless of the
// cursors.
func (p *Partition) Keeps(off uint64) bool {
	for i := range p.Open {
		if s := &p.Open[i]; off < s.to {
			return off >= s.from
		}
	}
	return false
}

// Passed reports whether the group's cursor or the deployment's cursor has passed the message at off.
func (g *Group) Passed(off, dep uint64) bool {
	if dep == 0 || g.Parts == nil {
		return off < g.next
	}
	p := g.Parts[dep]
	switch {
	case p == nil:
		return off < g.next
	case p.Keeps(off):
		return false
	}
	return off < g.next || off < p.next || p.excluded()
}

// Unread returns the first range of offsets at or after off that neither the group's cursor nor the cursor of deployment dep has passed.
// Within the range, only messages whose stream ID is greater than the result after are deliverable.
func (g *Group) Unread(dep, off uint64) (from, to uint64, after proto.StreamID) {
	if p := g.Parts[dep]; p != nil {
		for i := range p.Open {
			if s := &p.Open[i]; off < s.to {
				return max(off, s.from), s.to, s.after
			}
		}
		off = max(off, p.next)
	}
	return max(off, g.next), order.Endless, g.lastID
}

// Reaches reports whether a message that no cursor has passed has a stream ID above the group's position, and so is deliverable.
func (g *Group) Reaches(b *block.Block, i uint32) bool {
	_, _, after := g.Unread(b.Dep(i), b.Base+uint64(i))
	return proto.Less(after, b.StreamOf(i))
}

// UnreadOf returns the deployment's first live message at or after off that no cursor has passed, or a nil block. It also returns the
// stream ID that the message must exceed to be deliverable. The group may already have received the message by ID.
func (gs *Set) UnreadOf(g *Group, dep, off uint64, now int64) (*block.Block, uint32, proto.StreamID, error) {
	for {
		from, to, after := g.Unread(dep, off)
		b, i, err := gs.Topics.NextOf(g.Topic, dep, from, now)
		if err != nil || b == nil {
			return nil, 0, after, err
		}
		off = b.Base + uint64(i)
		if off < to {
			return b, i, after, nil
		}
	}
}

// End returns the end of the last offset range that was skipped while the deployment was excluded.
func (p *Partition) End() uint64 { return p.Open[len(p.Open)-1].to }

// Excluded reports whether receives without a deployment skip the messages of dep.
func (g *Group) Excluded(dep uint64) bool {
	return dep != 0 && g.excludes != nil && g.excludes[dep]
}

func (g *Group) indexExcludes() {
	g.excludes = nil
	for _, name := range g.Settings.ExcludeDeployments {
		if g.excludes == nil {
			g.excludes = make(map[uint64]bool)
		}
		g.excludes[proto.Deployment(name)] = true
	}
}

// Skips returns how many messages, starting at the i-th, a receive without a deployment skips: those of an excluded deployment, or
// those that their deployment's cursor has passed.
func (g *Group) Skips(b *block.Block, i uint32) uint32 {
	if g.excludes == nil && g.Parts == nil {
		return 0
	}
	dep := b.Dep(i)
	if dep == 0 {
		return 0
	}
	end := b.DepEnd(i)
	if g.Excluded(dep) {
		return end - i
	}
	if p := g.Parts[dep]; p != nil && b.Base+uint64(i) < p.next {
		return uint32(min(uint64(end), p.next-b.Base)) - i
	}
	return 0
}

// SkipsMax is the maximum number of runs of messages that one receive without a deployment skips. The next receive continues from there.
const SkipsMax = 1000

// Partition returns the group's state for a deployment, creating it if needed, or the error code that prevents that. Group.Fold must have
// run.
func (gs *Set) Partition(g *Group, dep uint64) (*Partition, errs.Code, error) {
	if p := g.Parts[dep]; p != nil {
		return p, errs.OK, nil
	}
	if len(g.Parts) >= 64 {
		if err := gs.forgetParts(g); err != nil {
			return nil, errs.OK, err
		}
	}
	if len(g.Parts) >= limits.DeploymentsPerGroupMax {
		return nil, errs.TooManyGroups, nil
	}
	g.dirty = true
	return g.ensurePartition(dep), errs.OK, nil
}

// ensurePartition is Set.Partition without the limit.
func (g *Group) ensurePartition(dep uint64) *Partition {
	if g.Parts == nil {
		g.Parts = make(map[uint64]*Partition)
	}
	if g.Parts[dep] == nil {
		g.Parts[dep] = &Partition{}
	}
	return g.Parts[dep]
}

// Pass moves a deployment's cursor to offset next, and drops the ranges below it that were skipped while the deployment was excluded. The
// deployment's messages below next must be delivered, expired, removed or acknowledged.
func (g *Group) Pass(dep uint64, p *Partition, next uint64) {
	first, _, _ := g.Unread(dep, 0)
	if first >= next {
		return
	}
	visit := func(off uint64, l *Lease) {
		if l.dep != dep || g.Passed(off, dep) {
			return
		}
		g.passLease(off, l)
	}
	if g.ahead > 0 {
		for c := range g.ChunksIn(first, next) {
			passes := func(other, _ uint64) bool { return other == dep }
			if passed := g.passEvicted(c, first, next, passes); passed {
				continue
			}
			if !c.Evicted() || c.Summary.has(func(k entryClass) bool { return k.dep == dep }) {
				g.EachIn(c, first, next, visit)
			}
		}
	}
	was := p.Behind()
	for len(p.Open) > 0 && p.Open[0].to <= next {
		p.Open = p.Open[1:]
	}
	if len(p.Open) > 0 {
		p.Open[0].from = max(p.Open[0].from, next)
	} else {
		p.Open = nil
		p.next = max(p.next, next)
	}
	if was && !p.Behind() {
		g.behind--
	}
	g.dirty = true
}

// PassGone advances a deployment's cursor to its first live message and returns that message, or a nil block.
func (gs *Set) PassGone(g *Group, dep uint64, p *Partition) (*block.Block, uint32, error) {
	b, i, _, err := gs.UnreadOf(g, dep, 0, gs.Store.Stamp.Cluster)
	switch {
	case err != nil:
	case b != nil:
		g.Pass(dep, p, b.Base+uint64(i))
	case p.Behind():
		g.Pass(dep, p, p.End())
	default:
		g.Pass(dep, p, g.Topic.Next())
	}
	return b, i, err
}

// spansMax is the maximum number of past exclusions of one deployment that still have undelivered messages.
const spansMax = 64

// exclude updates the deployments' cursors for new settings s, before s replaces the group's settings. For a newly excluded deployment it
// opens a range of skipped offsets at the group's cursor. For one that is no longer excluded it closes that range at the cursor.
func (gs *Set) exclude(g *Group, s *proto.GroupSettings) (errs.Code, error) {
	wanted := make(map[uint64]bool, len(s.ExcludeDeployments))
	for _, name := range s.ExcludeDeployments {
		wanted[proto.Deployment(name)] = true
	}
	if len(wanted) == 0 && g.excludes == nil {
		return errs.OK, nil
	}
	// Drop empty skipped ranges and redundant cursors first, so that they do not count against the limits.
	for _, dep := range order.SortedKeys(g.Parts) {
		p := g.Parts[dep]
		if len(p.Open) == 0 {
			continue
		}
		if _, _, err := gs.PassGone(g, dep, p); err != nil {
			return errs.OK, err
		}
	}
	if err := gs.forgetParts(g); err != nil {
		return errs.OK, err
	}
	added := 0
	for dep := range wanted {
		switch p := g.Parts[dep]; {
		case p == nil:
			added++
		case !p.excluded() && len(p.Open) >= spansMax:
			return errs.Overloaded, nil
		}
	}
	if len(g.Parts)+added > limits.DeploymentsPerGroupMax {
		return errs.TooManyGroups, nil
	}
	for dep := range wanted {
		p := g.ensurePartition(dep)
		if p.excluded() {
			continue
		}
		p.Open = append(p.Open, span{from: max(g.next, p.next), to: order.Endless, after: g.lastID})
		p.next = 0
	}
	for dep, p := range g.Parts {
		if wanted[dep] || !p.excluded() {
			continue
		}
		last := &p.Open[len(p.Open)-1]
		if last.from < g.next {
			last.to = g.next
			continue
		}
		p.next = last.from
		p.Open = p.Open[:len(p.Open)-1]
		if len(p.Open) == 0 {
			p.Open = nil
		}
	}
	g.countBehind()
	return errs.OK, nil
}

// resetPartitions resets all deployment cursors after the group's cursor was repositioned. Excluded deployments stay excluded.
func (g *Group) resetPartitions() {
	g.Parts, g.behind = nil, 0
	g.resetKeyed()
	for dep := range g.excludes {
		g.ensurePartition(dep).Open = []span{{from: g.next, to: order.Endless, after: g.lastID}}
	}
}

func (g *Group) countBehind() {
	g.behind = 0
	for _, p := range g.Parts {
		if p.Behind() {
			g.behind++
		}
	}
}

// forgetParts drops redundant deployment cursors: those with no live message between the group's cursor and themselves.
func (gs *Set) forgetParts(g *Group) error {
	if len(g.Parts) == 0 {
		return nil
	}
	b, i, err := gs.Topics.FirstLive(g.Topic, nil, g.next, gs.Store.Stamp.Cluster, false)
	if err != nil {
		return err
	}
	first := g.Topic.Next()
	if b != nil {
		first = b.Base + uint64(i)
	}
	for d, p := range g.Parts {
		if len(p.Open) == 0 && p.next <= first {
			delete(g.Parts, d)
		}
	}
	// Recount the unacknowledged messages that no cursor has passed: dropping a deployment's cursor can add old dead letters to them.
	g.countAhead()
	return nil
}

func (g *Group) appendParts(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(g.Parts)))
	for _, d := range order.SortedKeys(g.Parts) {
		p := g.Parts[d]
		b = binary.LittleEndian.AppendUint64(b, d)
		b = binary.AppendUvarint(b, p.next)
		b = binary.AppendUvarint(b, uint64(len(p.Open)))
		for _, s := range p.Open {
			b = s.append(b)
		}
	}
	return b
}

func (g *Group) parseParts(r *proto.Reader) {
	n := r.Count(10)
	if n > 0 {
		g.Parts = make(map[uint64]*Partition, n)
	}
	for range n {
		d := r.Uint64()
		p := &Partition{next: r.Uvarint()}
		for range r.Count(4) {
			s := parseSpan(r)
			if k := len(p.Open); s.from > s.to || k > 0 && s.from < p.Open[k-1].to {
				r.Fail()
				return
			}
			p.Open = append(p.Open, s)
		}
		g.Parts[d] = p
	}
	if len(g.Parts) != n {
		r.Fail()
	}
	g.countBehind()
}

// FurthestCursor returns the highest offset that the group's cursor or any deployment's cursor has reached.
func (g *Group) FurthestCursor() uint64 {
	reach := g.next
	for _, p := range g.Parts {
		reach = max(reach, p.next)
		if p.excluded() {
			reach = max(reach, p.Open[len(p.Open)-1].from)
		}
	}
	return reach
}

// Undelivered reports whether a message is live and the group has not received it.
func (g *Group) Undelivered(b *block.Block, i uint32, now int64) bool {
	off := b.Base + uint64(i)
	return b.Expiry(i) > now && !g.Topic.Removed(off) && !g.Passed(off, b.Dep(i)) && (g.ahead == 0 || g.Find(off) == nil)
}

// Awaited reports whether a current or past long poll on the group accepts messages of the deployment.
func (g *Group) Awaited(dep uint64) bool {
	for d := range g.Waits {
		if d == "" && !g.Excluded(dep) || d != "" && proto.Deployment(d) == dep {
			return true
		}
	}
	return false
}
