package group

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/limits"
)

// A group that keeps dead letters also parks the messages that expire undelivered: from feature level 7 if it has push
// subscriptions, and from level 10 in any case. This file decides which messages those are, and parking_schedule.go finds them in time.

// parking is the replicated state of such a group.
type parking struct {
	// since is when the group got this state. What expired earlier may have been reclaimed.
	since int64
	// former lists the deleted subscriptions that had park, oldest first.
	former []formerSubscription
	// segments lists, by number, the parts of the log that may have a message to park.
	segments []segment
	// The offsets in [unread, unreadEnd) have yet to be added to segments.
	unread, unreadEnd uint64
}

type formerSubscription struct {
	dep       uint64 // 0 if it was not pinned
	deletedAt int64
	retention time.Duration
}

// formerMax bounds parking.former.
const formerMax = 64

// subscriptions returns the policy of each subscription by its deployment, which is 0 if it has none.
func (p *retryPolicies) subscriptions() map[uint64]retryPolicy {
	all := make(map[uint64]retryPolicy)
	maps.Copy(all, p.byDeployment)
	if p.unpinned {
		all[0] = p.others
	}
	return all
}

// updateParking follows a change of the group's policies.
func (gs *Set) updateParking(g *Group, old *retryPolicies) {
	if gs.Store.Level < feature.Level7 {
		return
	}
	now := gs.Store.Stamp.Cluster
	p := cmp.Or(g.parking, &parking{since: now})
	before, after := old.subscriptions(), g.policies.subscriptions()
	for _, dep := range order.SortedWhere(before, func(policy retryPolicy) bool { return g.parksUnder(policy) && policy.insists() }) {
		p.former = append(p.former, formerSubscription{dep, now, before[dep].parkedRetention})
	}
	p.former = slices.DeleteFunc(p.former, func(f formerSubscription) bool {
		_, exists := after[f.dep]
		return exists
	})
	p.former = p.former[max(len(p.former)-formerMax, 0):]
	// The messages of a topic without a real group are counted as lost.
	parks := g.Parks() && (len(after) > 0 || gs.Store.Level >= feature.Level10 && g.Name != inventory.UnroutedGroup)
	if len(p.former) == 0 && !parks {
		p = nil
	}
	g.dirty = true
	gs.setParking(g, p)
	gs.rereadExpiries(g)
}

// formerOf returns the newest deleted subscription with park that took a deployment's messages.
func (p *parking) formerOf(dep uint64) (formerSubscription, bool) {
	for _, f := range slices.Backward(p.former) {
		if f.dep == dep || f.dep == 0 {
			return f, true
		}
	}
	return formerSubscription{}, false
}

// expiryPolicy returns the policy of a group with parking state for a message that expires undelivered, and whether it parks that.
func (g *Group) expiryPolicy(dep uint64, publishedAt int64, retention block.Retention) (p retryPolicy, parks bool) {
	p, pushed := g.policies.byDeployment[dep]
	if !pushed {
		p, pushed = g.policies.others, g.policies.unpinned
	}
	if !pushed {
		routed := g.Retired(dep) || g.HasPinned() && !g.policies.retiring // the deployment or the application has this route
		switch f, former := g.parking.formerOf(dep); {
		case !g.Owes(dep):
			return p, false
		case former && (routed || publishedAt <= f.deletedAt):
			p.park, p.parkedRetention = settings.On, f.retention
		case routed:
			p = policyOf(&g.Settings)
		case *g.level < feature.Level10:
			return p, false
		}
	}
	return p, g.parksUnder(p) && (p.insists() || !retention.Named())
}

// expiryPolicyAt is expiryPolicy for message i of b.
func (g *Group) expiryPolicyAt(b *block.Block, i uint32) (p retryPolicy, parks bool) {
	return g.expiryPolicy(b.Dep(i), b.PublishedAt(i), b.RetentionAt(i))
}

// ParksExpired reports whether some group parks delayed messages that have expired before they could be
// appended to its topic.
func (s *List) ParksExpired(r block.RefRun) bool {
	return slices.ContainsFunc(s.parking, func(g *Group) bool { return g.parksExpired(&r) })
}

func (g *Group) parksExpired(r *block.RefRun) bool {
	if g.parking == nil || r.Expiry() <= g.parking.since || g.SetsAsideDelayed(r) {
		return false
	}
	_, parks := g.expiryPolicy(r.Dep, r.Cluster, r.Retention)
	return parks
}

// parkUndelivered makes an undelivered message a dead letter as of the given time, unless that exceeds
// limit, which is the group's limit in bytes, or its topic has promised to delete it.
func (gs *Set) parkUndelivered(g *Group, b *block.Block, i uint32, at int64, limit uint64) {
	g.assertFolded()
	off, size := b.Base+uint64(i), b.SizeOf(i)+limits.ParkedOverheadBytes
	policy, _ := g.expiryPolicyAt(b, i)
	deleteBy := g.promise(b, i)
	if g.parkedBytes+size > limit || deleteBy != 0 && deleteBy <= max(b.Expiry(i), at) && !policy.insists() {
		return
	}
	g.RaiseVersion()
	g.received(off)
	g.epoch++
	l := g.insert(b, i)
	l.state, l.flags, l.reason, l.epoch = DeadLetter, g.notices.flags(), proto.ParkExpired, g.epoch
	l.deliveredAt, l.deadline = gs.Store.Stamp.Cluster, at
	l.expiry = max(b.Expiry(i), policy.keptUntil(at, deleteBy))
	l.retained = l.expiry > b.Expiry(i)
	if l.retained {
		g.keep(off)
	}
	g.chunk(off).setSize(l.low, uint32(size))
	g.parkedBytes += size
	g.countDeadLetters(1)
	g.indexNotice(off, l)
	g.touch(off)
	g.schedule(&g.Expiring, order.Timer{At: l.expiry, Off: off})
}

func (c *Chunk) setSize(low uint16, size uint32) {
	if size == 0 {
		return
	}
	if c.sizes == nil {
		c.sizes = make(map[uint16]uint32)
	}
	c.sizes[low] = size
}

// sizeOf returns what an entry adds to Group.parkedBytes. l may be the result of Group.View.
func (c *Chunk) sizeOf(l *Lease) uint64 {
	if c.sizes == nil || l.state == AckedAhead {
		return 0
	}
	return uint64(c.sizes[l.low])
}

func (c *Chunk) parkedBytes() (n uint64) {
	for _, size := range c.sizes {
		n += uint64(size)
	}
	return n
}

// releaseSize takes a finished entry out of parkedBytes. A redrive does not, because it frees no space.
func (g *Group) releaseSize(off uint64, l *Lease) {
	if g.parkedBytes > 0 {
		c := g.chunk(off)
		g.parkedBytes -= c.sizeOf(l)
		delete(c.sizes, l.low)
	}
}

// parkedBytesAt returns parkedBytes as Group.Fold would leave it.
func (g *Group) parkedBytesAt(now int64) (n uint64) {
	if g.parkedBytes == 0 || !g.Expiring.Due(now) && !g.leaseEnds.Due(now) {
		return g.parkedBytes
	}
	for c := range g.ChunksIn(0, order.Endless) {
		if s := c.Summary; s != nil && s.Current(now) {
			n += s.parkedBytes
		} else if s == nil || !c.expired(now) {
			open := g.pager.open(c)
			g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
				if v, there := g.View(off, l, now); there {
					n += open.sizeOf(&v)
				}
			})
		}
	}
	return n
}

// ParkedUndelivered returns the bytes of the messages that were parked undelivered. percent is their share
// of the limit once those of the ready messages that expire soon have joined them, at the topic's mean size.
func (g *Group) ParkedUndelivered(ready uint64, now int64) (bytes, percent uint64) {
	bytes = g.parkedBytesAt(now)
	if g.parking == nil {
		return bytes, 0
	}
	var soon uint64
	for _, s := range g.parking.segments {
		if s.expiry <= now+limits.ParkedForecast.Milliseconds() {
			soon += 1 << segmentShift
		}
	}
	mean := g.Topic.Bytes()/max(g.Topic.Published(), 1) + limits.ParkedOverheadBytes
	return bytes, 100 * (bytes + min(soon, ready)*mean) / settings.ParkedUndeliveredMax(&g.Settings)
}

func (p *parking) append(b []byte) []byte {
	put := func(values ...uint64) {
		for _, v := range values {
			b = binary.AppendUvarint(b, v)
		}
	}
	put(uint64(p.since), p.unread, p.unreadEnd, uint64(len(p.former)))
	for _, f := range p.former {
		put(f.dep, uint64(f.deletedAt), uint64(f.retention.Milliseconds()))
	}
	put(uint64(len(p.segments)))
	for _, s := range p.segments {
		put(s.number, uint64(s.expiry))
	}
	return b
}

func parseParking(r *proto.Reader) *parking {
	stamp := func() int64 { return int64(r.UpTo(1 << 61)) }
	p := &parking{since: stamp(), unread: r.Uvarint(), unreadEnd: r.Uvarint()}
	for range r.Count(3) {
		p.former = append(p.former, formerSubscription{r.Uvarint(), stamp(), time.Duration(r.UpTo(1<<43)) * time.Millisecond})
	}
	for range r.Count(2) {
		p.segments = append(p.segments, segment{r.Uvarint(), stamp()})
	}
	return p
}
