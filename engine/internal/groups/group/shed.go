package group

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// The dead letters that were never delivered have two limits beside their group's: the free disk space, which the leader
// proposes, and one that the groups without their own share, which bounds memory. Beyond either, the group with the most
// gives up its oldest. So an abandoned group cannot take the room of one that is only behind.

// undeliveredMax returns the bytes beyond which the group makes no more of them.
func (d *DeadLetters) undeliveredMax() uint64 {
	usual := d.g.set.UndeliveredMax
	if d.g.Rules().DisksLimitUndelivered {
		usual = math.MaxUint64
	}
	return cmp.Or(settings.ParkedUndeliveredMax(&d.g.Settings), usual)
}

// shedChunksMax bounds the chunks that one Shed changes.
const shedChunksMax = 16

// overLimit returns the groups that share an exceeded limit, and the excess in bytes. Before they are folded, that is
// an upper bound.
func (gs *Set) overLimit(room uint64) (groups []*Group, excess uint64) {
	var sharing []*Group
	var total, shared, count uint64
	for g := range gs.each {
		bytes := g.Unacked.ParkedBytes()
		if bytes == 0 {
			continue
		}
		groups, total = append(groups, g), total+bytes
		if settings.ParkedUndeliveredMax(&g.Settings) == 0 {
			sharing, shared, count = append(sharing, g), shared+bytes, count+uint64(g.Unacked.DeadLetters())
		}
	}
	sharedMax := gs.SharedUndeliveredMax
	if gs.Store.Rules().DisksLimitUndelivered {
		sharedMax = shared - shared/max(count, 1)*(count-min(count, gs.SharedUndeliveredCountMax))
	}
	switch {
	case total > room:
		return groups, total - room
	case shared > sharedMax:
		return sharing, shared - sharedMax
	}
	return nil, 0
}

// MayShed reports whether Shed may have work.
func (gs *Set) MayShed(room uint64) bool {
	_, excess := gs.overLimit(room)
	return excess > 0 && gs.Store.Rules().ShedsUndelivered
}

// Shed does one step of proto.Shed, and returns the number of dead letters that it has removed.
func (gs *Set) Shed(room uint64) (n int) {
	for g := range gs.each {
		if g.Unacked.ParkedBytes() > 0 {
			g.Fold()
		}
	}
	groups, excess := gs.overLimit(room)
	slices.SortFunc(groups, func(a, b *Group) int {
		return cmp.Or(cmp.Compare(b.Unacked.ParkedBytes(), a.Unacked.ParkedBytes()), byInc(a, b))
	})
	chunks := shedChunksMax
	for _, g := range groups {
		// What a group cannot give up yet is not taken from the next.
		share := min(excess, g.Unacked.ParkedBytes())
		excess -= share
		n += g.DeadLetters.shed(g.Unacked.ParkedBytes()-share, &chunks)
	}
	return n
}

// shed removes the oldest dead letters that were never delivered, until keep bytes are left or it has changed that
// many chunks, and returns their number.
func (d *DeadLetters) shed(keep uint64, chunks *int) (n int) {
	g := d.g
	// A message that was parked early may still be live, and would then be delivered.
	expired := g.now() - leadMax - earlySpan
	spared := func(_ uint64, m *life.Message) bool {
		return !m.NeverDelivered() || m.Deadline() > expired || g.Unacked.ParkedBytes() <= keep
	}
	for c := range g.Unacked.Chunks() {
		before := g.Unacked.ParkedBytes()
		if *chunks == 0 || before <= keep || g.Cleanup.Active() {
			break
		}
		if !c.MayHave(func(k unacked.Class) bool { return k.NeverDelivered > 0 }) {
			continue
		}
		removed := removal{from: c.Base(), to: c.End(), except: spared, lost: proto.LostExpired}.run(g)
		if removed > 0 {
			n += removed
			*chunks--
			g.RaiseVersion()
			g.grow(int(before - g.Unacked.ParkedBytes())) // a checkpoint frees the space
		}
		g.set.Pager.TrimInApply()
	}
	return n
}
