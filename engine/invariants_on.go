//go:build invariants

package engine

import (
	"fmt"
	"math/bits"
	"reflect"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// invariants turns on the checks of DESIGN.md's numbered invariants after every entry.
const invariants = true

// checkInvariants panics with the number of the first invariant that is violated. DESIGN.md lists the invariants.
func checkInvariants(sh *shardState) {
	assert := func(ok bool, name string, args ...any) {
		if !ok {
			panic(fmt.Sprintf("engine: invariant %s does not hold after entry %d: %v", name, sh.Index, args))
		}
	}
	sh.Topics.CheckInvariants(assert)
	sh.Groups.checkInvariants(assert)
	for _, t := range sh.Topics.ByInc {
		if sh.Level >= feature.Level3 {
			s := sh.Keyspace.stat(t.Name, 0)
			assert(s.Kind == kv.KindStream && s.Expiry == kv.Expiry{At: t.ExpireAt, Wall: t.ExpireWall}, "I22", t.Name, s)
		}
	}
	for id, in := range sh.Sessions.ByID {
		assert(in.ID == id && uint64(id) <= sh.IntakeCount && in.Lowest <= in.High && in.High-in.Lowest <= limits.IntakeOpenMax, "I10", id)
		assert(sh.Stamp.Cluster-in.LastActive <= sh.advance+limits.IntakeSilenceMax.Milliseconds(), "I10", id)
	}
	assert(slices.IsSorted(sh.InSync.Nodes), "I11", sh.InSync)
	for _, n := range sh.InSync.Nodes {
		assert(slices.Contains(sh.Members, proto.Member{ID: n, Voter: true}), "I11", n)
	}
}

// checkInvariants asserts the invariants of groups and of what they share.
func (gs *groupState) checkInvariants(assert func(bool, string, ...any)) {
	held, leases, slots := 0, 0, 0
	for _, t := range gs.Topics.ByInc {
		for _, g := range groupsOf(t).byInc {
			gs.checkGroup(g, assert)
			held += g.unsettled()
			leases += g.inflight
			for _, c := range g.chunks {
				slots += int(c.cost)
			}
		}
	}
	assert(held == gs.crowd.held, "I9", held, gs.crowd.held)
	assert(leases == gs.crowd.leases, "I9", leases, gs.crowd.leases)
	assert(slots == gs.pager.slots && !gs.pager.over(), "I21", slots, gs.pager.slots)
}

func (gs *groupState) checkGroup(g *group, assert func(bool, string, ...any)) {
	assert(g.next <= g.topic.Next && g.inc <= gs.Incarnations, "I5", g.name, g.next)
	now := gs.Stamp.Cluster
	live, ahead, inflight, leasedNow, parkedCount, settled, indexed, noteBytes, kept := 0, 0, 0, 0, 0, 0, 0, 0, 0
	epochs, owned := make(map[uint64]bool), make(map[uint32]int)
	items := func(h order.Timers) map[order.Timer]bool {
		set := make(map[order.Timer]bool, len(h))
		for _, t := range h {
			set[t] = true
		}
		return set
	}
	leaseEnds, pending, ready, expiring := items(g.leaseEnds), items(g.pending), items(g.ready), items(g.expiring)
	isReady := func(t order.Timer, dep uint64) bool {
		return t.At <= now && (ready[t] || g.excluded(dep)) && (dep == 0 || g.readyOf[dep] != nil && slices.Contains(*g.readyOf[dep], t))
	}
	assert(g.shift == gs.chunkShift() && slices.Equal(g.order, order.SortedKeys(g.chunks)), "I6", g.name)
	for key, stub := range g.chunks {
		c, s := gs.pager.open(stub), stub.summary
		if s == nil {
			indexed += c.live
		} else {
			indexed += len(s.classes)
			assert(reflect.DeepEqual(s, c.summarize(s.at, s.hash)) && (stub.unsaved != nil || stub.stored && !stub.dirty), "I21", g.name, key)
			assert(s.firstExpiry == order.Never || expiring[order.Timer{At: s.firstExpiry, Off: c.base}], "I8", g.name, key)
			assert(s.leaseEnd == order.Never || leaseEnds[order.Timer{At: s.leaseEnd, Off: c.base}], "I8", g.name, key)
			for _, k := range s.classes {
				assert(k.due == order.Never || pending[c.firstRetry(&k)] || isReady(c.firstRetry(&k), k.dep), "I8", g.name, key)
			}
		}
		noteBytes += c.noteBytes()
		n := 0
		for i := range c.slots {
			l := &c.slots[i]
			assert(i == 0 || c.slots[i-1].low < l.low, "I6", g.name, key)
			if l.state == slotFree {
				continue
			}
			n++
			off := c.offset(l)
			assert(off < g.topic.Next && off>>g.shift == key && l.kept == g.kept.Has(off), "I6", g.name, off)
			if !g.passed(off, l.dep) {
				ahead++
			}
			switch l.kind() {
			case kindLeased:
				if inflight++; min(l.deadline, l.expiry) > now {
					leasedNow++
				}
			case kindParked:
				parkedCount++
			case kindSettled:
				settled++
			case kindWaiting:
			}
			if l.kept {
				kept++
			}
			owned[l.consumer]++
			assert(l.state != settledAhead || !g.passed(off, l.dep), "I6", g.name, off)
			assert(l.epoch > 0 && l.epoch <= g.epoch && !epochs[l.epoch], "I7", g.name, off, l.epoch)
			epochs[l.epoch] = true
			assert((l.count > 0 || l.state == released || l.state == settledAhead || g.consumerCount > 0) && l.granted <= now, "I7", g.name, off)
			if s != nil {
				continue
			}
			assert(l.expiry == order.Never || expiring[order.Timer{At: l.expiry, Off: off}], "I8", g.name, off)
			switch {
			case l.idle():
			case l.flags&flagReady != 0:
				assert(isReady(order.Timer{At: l.due(), Off: off}, l.dep), "I8", g.name, off)
			case l.running():
				assert(l.deadline == order.Never || leaseEnds[order.Timer{At: l.deadline, Off: off}], "I8", g.name, off)
			default:
				assert(l.due() == order.Never || pending[order.Timer{At: l.due(), Off: off}], "I8", g.name, off)
			}
		}
		assert(n == stub.live && n > 0, "I6", g.name, key)
		live += n
	}
	for _, mask := range g.kept {
		kept -= bits.OnesCount64(mask)
	}
	for num, c := range g.byNum {
		assert(c.pending == owned[num], "I6", g.name, c.name, c.pending, owned[num])
	}
	assert(live == g.live && ahead == g.ahead && inflight == g.inflight, "I6", g.name, live, g.live, ahead, g.ahead, inflight, g.inflight)
	assert(parkedCount == g.parkedCount && settled == g.settled && kept == 0, "I6", g.name, parkedCount, g.parkedCount, settled, g.settled, kept)
	assert(indexed == g.indexed && noteBytes == g.noteBytes, "I21", g.name, indexed, g.indexed, noteBytes, g.noteBytes)
	if gs.Level < feature.Level3 {
		assert(g.unsettled()-g.settled <= gs.groupLimit(g) && g.parkedCount <= limits.ParkedPerGroupMax+gs.groupLimit(g), "I9", g.name, g.live, g.parkedCount)
	} else {
		assert(leasedNow <= gs.groupLimit(g) || g.consumerCount > 0, "I9", g.name, leasedNow) // XCLAIM and XAUTOCLAIM may exceed the limit
	}
}
