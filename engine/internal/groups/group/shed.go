package group

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// The dead letters that were never delivered have two limits beside their group's: SharedUndeliveredMax, and the free disk
// space, which only the leader knows. Beyond either, the group with the most gives up its oldest. So an abandoned group
// cannot take the room of one that is only behind.

// shedChunksMax bounds the chunks that one Shed changes.
const shedChunksMax = 16

// overLimit returns the groups that share an exceeded limit, and the excess in bytes. Before they are folded, that is an upper bound.
func (gs *Set) overLimit(room uint64) (groups []*Group, excess uint64) {
	var sharing []*Group
	var total, shared uint64
	for _, g := range gs.All {
		if g == nil || g.parkedBytes == 0 {
			continue
		}
		groups, total = append(groups, g), total+g.parkedBytes
		if !settings.SetsParkedUndeliveredMax(&g.Settings) {
			sharing, shared = append(sharing, g), shared+g.parkedBytes
		}
	}
	switch {
	case total > room:
		return groups, total - room
	case shared > gs.SharedUndeliveredMax:
		return sharing, shared - gs.SharedUndeliveredMax
	}
	return nil, 0
}

// MayShed reports whether Shed may have work.
func (gs *Set) MayShed(room uint64) bool {
	_, excess := gs.overLimit(room)
	return excess > 0 && gs.Store.Level >= feature.Level10
}

// Shed does one step of proto.Shed, and returns the number of dead letters that it has removed.
func (gs *Set) Shed(room uint64) (n int) {
	for _, g := range gs.All {
		if g != nil && g.parkedBytes > 0 {
			gs.Fold(g)
		}
	}
	groups, excess := gs.overLimit(room)
	slices.SortFunc(groups, func(a, b *Group) int { return cmp.Or(cmp.Compare(b.parkedBytes, a.parkedBytes), byInc(a, b)) })
	// A message that was parked early may still be live, and would then be delivered.
	expired := gs.Store.Stamp.Cluster - leadMax - earlySpan
	left := shedChunksMax
	for _, g := range groups {
		// What a group cannot give up yet is not taken from the next.
		share := min(excess, g.parkedBytes)
		keep := g.parkedBytes - share
		excess -= share
		spared := func(_ uint64, l *Lease) bool { return !l.unsent() || l.deadline > expired || g.parkedBytes <= keep }
		for c := range g.ChunksIn(0, order.Endless) {
			if left == 0 || g.parkedBytes <= keep || g.CleaningUp() {
				break
			}
			if c.Evicted() && !c.Summary.has(func(k entryClass) bool { return k.unsent > 0 }) {
				continue
			}
			before := g.parkedBytes
			if removed := g.RemoveAll(Removal{from: c.Base, To: g.EndOf(c), except: spared, Lost: proto.LostExpired}); removed > 0 {
				n, left = n+removed, left-1
				g.RaiseVersion()
				gs.Store.DirtyBytes.Add(int64(before - g.parkedBytes)) // a checkpoint frees the space
			}
			gs.Pager.TrimInApply()
		}
	}
	return n
}
