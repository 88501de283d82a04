package group

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// The dead letters that were never delivered have two limits beside their group's: the free disk space, which the leader
// proposes, and one that the groups without their own share, which bounds memory. Beyond either, the topic or group with
// the most gives up its oldest. So an abandoned group cannot take the room of one that is only behind.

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

// A holding is the dead letters, never delivered, that some groups have in common.
type holding struct {
	groups []*Group // largest first
	amount uint64
}

// holdings returns those of the groups, or with byTopic those of the topics, in bytes and largest first. The groups of a
// topic share its payloads, so it counts as much as its largest group. That is too little if they have missed different
// messages, and those then give way when less space is left.
func (gs *Set) holdings(byTopic bool) (all []holding) {
	var groups []*Group
	for g := range gs.each {
		if g.Unacked.ParkedBytes() > 0 {
			groups = append(groups, g)
		}
	}
	slices.SortFunc(groups, func(a, b *Group) int {
		return cmp.Or(cmp.Compare(b.Unacked.ParkedBytes(), a.Unacked.ParkedBytes()), byInc(a, b))
	})
	index := map[*topic.Topic]int{}
	for _, g := range groups {
		if i, found := index[g.Topic]; found && byTopic {
			all[i].groups = append(all[i].groups, g)
		} else {
			index[g.Topic], all = len(all), append(all, holding{[]*Group{g}, g.Unacked.ParkedBytes()})
		}
	}
	return all
}

func total(holdings []holding) (n uint64) {
	for _, h := range holdings {
		n += h.amount
	}
	return n
}

// overLimit returns the holdings that share an exceeded limit, largest first, and the excess. Before the groups are
// folded, that is an upper bound. With byCount, the amounts are numbers of dead letters, and otherwise bytes.
func (gs *Set) overLimit(room uint64) (over []holding, excess uint64, byCount bool) {
	byDisks := gs.Store.Rules().DisksLimitUndelivered
	over = gs.holdings(byDisks)
	if total(over) > room {
		return over, total(over) - room, false
	}
	over = slices.DeleteFunc(gs.holdings(false), func(h holding) bool {
		return settings.ParkedUndeliveredMax(&h.groups[0].Settings) != 0
	})
	if !byDisks {
		return over, total(over) - min(total(over), gs.SharedUndeliveredMax), false
	}
	// The exact count visits every chunk, so an upper bound goes first.
	for _, count := range []func(*unacked.Set) int{(*unacked.Set).DeadLetters, (*unacked.Set).NeverDelivered} {
		for i, h := range over {
			over[i].amount = uint64(count(&h.groups[0].Unacked))
		}
		if total(over) <= gs.SharedUndeliveredCountMax {
			return nil, 0, false
		}
	}
	slices.SortFunc(over, func(a, b holding) int {
		return cmp.Or(cmp.Compare(b.amount, a.amount), byInc(a.groups[0], b.groups[0]))
	})
	return over, total(over) - gs.SharedUndeliveredCountMax, true
}

// MayShed reports whether Shed may have work.
func (gs *Set) MayShed(room uint64) bool {
	_, excess, _ := gs.overLimit(room)
	return excess > 0 && gs.Store.Rules().ShedsUndelivered
}

// Shed does one step of proto.Shed, and returns the number of dead letters that it has removed.
func (gs *Set) Shed(room uint64) (n int) {
	for g := range gs.each {
		if g.Unacked.ParkedBytes() > 0 {
			g.Fold()
		}
	}
	over, excess, byCount := gs.overLimit(room)
	chunks := shedChunksMax
	for _, h := range over {
		// What a holding cannot give up yet is not taken from the next.
		share := min(excess, h.amount)
		excess -= share
		for _, g := range h.groups {
			before := g.Unacked.DeadLetters()
			n += g.DeadLetters.shed(&chunks, func() bool {
				if byCount {
					return uint64(before-g.Unacked.DeadLetters()) >= share
				}
				return g.Unacked.ParkedBytes() <= h.amount-share
			})
		}
	}
	return n
}

// shed removes the oldest dead letters that were never delivered, until that is enough or it has changed that many
// chunks, and returns their number.
func (d *DeadLetters) shed(chunks *int, enough func() bool) (n int) {
	g := d.g
	// A message that was parked early may still be live, and would then be delivered.
	expired := g.now() - leadMax - earlySpan
	spared := func(_ uint64, m *life.Message) bool {
		return !m.NeverDelivered() || m.Deadline() > expired || enough()
	}
	for c := range g.Unacked.Chunks() {
		before := g.Unacked.ParkedBytes()
		if *chunks == 0 || enough() || g.Cleanup.Active() {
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
