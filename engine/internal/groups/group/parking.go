package group

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/limits"
)

// A group that keeps dead letters also parks the messages that expire undelivered. This file decides which messages
// those are, and parking_schedule.go finds them in time.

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

// formerOf returns the newest deleted subscription with park that took a deployment's messages.
func (p *parking) formerOf(dep uint64) (formerSubscription, bool) {
	for _, f := range slices.Backward(p.former) {
		if f.dep == dep || f.dep == 0 {
			return f, true
		}
	}
	return formerSubscription{}, false
}

// updateParking follows a change of the group's policies.
func (d *DeadLetters) updateParking(old *Policies) {
	g := d.g
	if !g.Rules().ParksUndelivered {
		return
	}
	p := cmp.Or(d.parking, &parking{since: g.now()})
	before, after := old.subscriptions(), g.Policies.subscriptions()
	insisted := func(policy retryPolicy) bool { return d.parksUnder(policy) && policy.insists() }
	for _, dep := range order.SortedWhere(before, insisted) {
		p.former = append(p.former, formerSubscription{dep, g.now(), before[dep].parkedRetention})
	}
	p.former = slices.DeleteFunc(p.former, func(f formerSubscription) bool {
		_, exists := after[f.dep]
		return exists
	})
	p.former = p.former[max(len(p.former)-formerMax, 0):]
	byDefault := g.Rules().KeepsDeadLettersByDefault && (g.Name != inventory.UnroutedGroup || g.Rules().KeepsForFirstGroup)
	parks := d.Enabled() && (len(after) > 0 || byDefault)
	if len(p.former) == 0 && !parks {
		p = nil
	}
	g.dirty = true
	g.set.Parking.set(g, p)
	g.set.Parking.reread(g)
}

// expiryPolicy returns the policy for a message that expires undelivered, and whether it parks that. The group must
// have parking state.
func (d *DeadLetters) expiryPolicy(dep uint64, publishedAt int64, retention block.Retention) (retryPolicy, bool) {
	g := d.g
	p, pushed := g.Policies.of(dep)
	if !pushed {
		// The deployment or the application has this route.
		routed := g.Deployments.retired(dep) || g.Policies.HasPinned() && !g.Policies.retiring
		switch f, former := d.parking.formerOf(dep); {
		case !g.Deployments.Owes(dep):
			return p, false
		case former && (routed || publishedAt <= f.deletedAt):
			p.park, p.parkedRetention = settings.On, f.retention
		case routed:
			p = policyOf(&g.Settings)
		case !g.Rules().KeepsDeadLettersByDefault:
			return p, false
		}
	}
	return p, d.parksUnder(p) && (p.insists() || !retention.Named())
}

// parksAtExpiry is the second result of expiryPolicy for message i of b.
func (d *DeadLetters) parksAtExpiry(b *block.Block, i uint32) bool {
	_, parks := d.expiryPolicy(b.Dep(i), b.PublishedAt(i), b.RetentionAt(i))
	return parks
}

// ParksExpired reports whether some group parks delayed messages that have expired before they could be appended.
func (s *List) ParksExpired(r block.RefRun) bool {
	return slices.ContainsFunc(s.parking, func(g *Group) bool { return g.DeadLetters.parksExpired(&r) })
}

func (d *DeadLetters) parksExpired(r *block.RefRun) bool {
	if d.parking == nil || r.Expiry() <= d.parking.since || d.g.Deployments.SetsAsideDelayed(r) {
		return false
	}
	_, parks := d.expiryPolicy(r.Dep, r.Cluster, r.Retention)
	return parks
}

// parkUndelivered makes message i of b a dead letter as of the given time, unless that exceeds limit, which is the
// group's limit in bytes, or its topic has promised to delete it.
func (d *DeadLetters) parkUndelivered(b *block.Block, i uint32, at int64, limit uint64) {
	g := d.g
	g.Unacked.AssertFolded()
	off, size := b.Base+uint64(i), b.SizeOf(i)+limits.ParkedOverheadBytes
	policy, _ := d.expiryPolicy(b.Dep(i), b.PublishedAt(i), b.RetentionAt(i))
	deleteBy := d.promise(b, i)
	if g.Unacked.ParkedBytes()+size > limit || deleteBy != 0 && deleteBy <= max(b.Expiry(i), at) && !policy.insists() {
		return
	}
	g.RaiseVersion()
	g.Losses.received(off)
	terms := life.Parking{At: at, Reason: proto.ParkExpired, KeepUntil: policy.keptUntil(at, deleteBy), Notice: d.announces}
	m := g.Leases.track(b, i)
	g.Unacked.Apply(off, m, m.ParkUndelivered(terms, g.Leases.nextEpoch(), g.now()))
	g.Unacked.SetSize(off, size)
}

// Undelivered returns the bytes of the messages that were parked undelivered. percent is their share of the limit once
// those of the ready messages that expire soon have joined them, at the topic's mean size.
func (d *DeadLetters) Undelivered(ready uint64, now int64) (bytes, percent uint64) {
	g := d.g
	bytes = g.Unacked.ParkedBytesAt(now)
	if d.parking == nil {
		return bytes, 0
	}
	var soon uint64
	for _, s := range d.parking.segments {
		if s.expiry <= now+limits.ParkedForecast.Milliseconds() {
			soon += 1 << segmentShift
		}
	}
	mean := g.Topic.Bytes()/max(g.Topic.Published(), 1) + limits.ParkedOverheadBytes
	return bytes, 100 * (bytes + min(soon, ready)*mean) / d.undeliveredRoom()
}

// BeforeParking returns the latest time up to now at which the group has no message left to park. At a later time a
// query would find that message neither ready nor parked.
func (d *DeadLetters) BeforeParking(now int64) int64 {
	if d.parking != nil {
		for _, s := range d.parking.segments {
			now = min(now, s.expiry-1)
		}
	}
	return now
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
