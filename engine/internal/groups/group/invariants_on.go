//go:build invariants

package group

import (
	"math/bits"
	"reflect"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/internal/limits"
)

// CheckInvariants asserts the invariants of groups and of what they share.
func (gs *Set) CheckInvariants(assert func(bool, string, ...any)) {
	defer gs.Store.RowsRead.Store(gs.Store.RowsRead.Load()) // tests bound the reads of a log entry
	held, leases, slots := 0, 0, 0
	for _, t := range gs.Topics.ByInc {
		for _, g := range Of(t).ByInc {
			gs.checkGroup(g, assert)
			held += g.Unacked()
			leases += g.inflight
			for _, c := range g.Chunks {
				slots += int(c.cost)
			}
		}
	}
	assert(held == gs.Limit.Held, "I9", held, gs.Limit.Held)
	assert(leases == gs.Limit.leases, "I9", leases, gs.Limit.leases)
	assert(slots == gs.Pager.Slots && !gs.Pager.over(), "I21", slots, gs.Pager.Slots)
}

func (gs *Set) checkGroup(g *Group, assert func(bool, string, ...any)) {
	assert(g.next <= g.Topic.Next() && g.Inc <= gs.Store.Incarnations, "I5", g.Name, g.next)
	now := gs.Store.Stamp.Cluster
	live, ahead, inflight, leasedNow, parkedCount, settled, indexed, noteBytes, kept := 0, 0, 0, 0, 0, 0, 0, 0, 0
	var parkedBytes uint64
	epochs, owned := make(map[uint64]bool), make(map[uint32]int)
	items := func(h order.Timers) map[order.Timer]bool {
		set := make(map[order.Timer]bool, len(h))
		for _, t := range h {
			set[t] = true
		}
		return set
	}
	leaseEnds, pending, ready, expiring := items(g.leaseEnds), items(g.retries), items(g.ready), items(g.Expiring)
	isReady := func(t order.Timer, dep uint64) bool {
		return t.At <= now && (ready[t] || g.Excluded(dep)) && (dep == 0 || g.readyOf[dep] != nil && slices.Contains(*g.readyOf[dep], t))
	}
	assert(g.shift == gs.chunkShift() && slices.Equal(g.order, order.SortedKeys(g.Chunks)), "I6", g.Name)
	for key, stub := range g.Chunks {
		c, s := gs.Pager.open(stub), stub.Summary
		if s == nil {
			indexed += c.live
		} else {
			indexed += len(s.classes)
			assert(reflect.DeepEqual(s, c.summarize(g.shift, s.at, s.hash)) && (stub.unsaved != nil || stub.stored && !stub.dirty), "I21", g.Name, key)
			assert(s.firstExpiry == order.Never || expiring[order.Timer{At: s.firstExpiry, Off: c.Base}], "I8", g.Name, key)
			assert(s.leaseEnd == order.Never || leaseEnds[order.Timer{At: s.leaseEnd, Off: c.Base}], "I8", g.Name, key)
			for _, k := range s.classes {
				assert(k.due == order.Never || pending[c.firstRetry(&k)] || isReady(c.firstRetry(&k), k.dep), "I8", g.Name, key)
			}
		}
		noteBytes += c.noteBytes()
		parkedBytes += c.parkedBytes()
		n, unannounced := 0, 0
		for i := range c.slots {
			l := &c.slots[i]
			assert(i == 0 || c.slots[i-1].low < l.low, "I6", g.Name, key)
			if l.state == slotFree {
				continue
			}
			n++
			off := c.offset(l)
			assert(off < g.Topic.Next() && off>>g.shift == key && l.retained == g.Retained.Has(off), "I6", g.Name, off)
			if !g.Passed(off, l.dep) {
				ahead++
			}
			switch l.Kind() {
			case KindLeased:
				inflight++
				if min(l.deadline, l.expiry) > now {
					leasedNow++
				}
			case KindDeadLetter:
				parkedCount++
			case KindAcked:
				settled++
			case KindWaiting:
			}
			if l.retained {
				kept++
			}
			if l.unannounced() {
				assert(l.state == DeadLetter, "I6", g.Name, off)
				unannounced++
			}
			owned[l.consumer]++
			assert(l.state != AckedAhead || !g.Passed(off, l.dep) || g.cleanup.reopens(), "I6", g.Name, off)
			assert(l.epoch > 0 && l.epoch <= g.epoch && !epochs[l.epoch], "I7", g.Name, off, l.epoch)
			epochs[l.epoch] = true
			assert((l.count > 0 || l.state == Released || l.Idle() || g.consumerCount > 0) && l.deliveredAt <= now, "I7", g.Name, off)
			if s != nil {
				continue
			}
			assert(l.expiry == order.Never || expiring[order.Timer{At: l.expiry, Off: off}], "I8", g.Name, off)
			switch {
			case l.Idle():
			case l.flags&flagReady != 0:
				assert(isReady(order.Timer{At: l.Due(), Off: off}, l.dep), "I8", g.Name, off)
			case l.Running():
				assert(l.deadline == order.Never || leaseEnds[order.Timer{At: l.deadline, Off: off}], "I8", g.Name, off)
			default:
				assert(l.Due() == order.Never || pending[order.Timer{At: l.Due(), Off: off}], "I8", g.Name, off)
			}
		}
		assert(n == stub.live && n > 0, "I6", g.Name, key)
		assert(unannounced == stub.unannounced && unannounced > 0 == slices.Contains(g.notices.chunks, key), "I6", g.Name, key)
		live += n
	}
	unannounced := 0
	for _, key := range g.notices.chunks {
		unannounced += g.Chunks[key].unannounced
	}
	assert(unannounced == g.notices.count && g.notices.enabled == slices.Contains(gs.announcing, g), "I6", g.Name)
	for _, mask := range g.Retained {
		kept -= bits.OnesCount64(mask)
	}
	for num, c := range g.byNum {
		assert(c.pending == owned[num], "I6", g.Name, c.name, c.pending, owned[num])
	}
	assert(live == g.tracked && ahead == g.ahead && inflight == g.inflight, "I6", g.Name, live, g.tracked, ahead, g.ahead, inflight, g.inflight)
	assert(parkedCount == g.deadLetters && settled == g.ackedAhead && kept == 0, "I6", g.Name, parkedCount, g.deadLetters, settled, g.ackedAhead, kept)
	assert(indexed == g.indexed && noteBytes == g.noteBytes, "I21", g.Name, indexed, g.indexed, noteBytes, g.noteBytes)
	assert(parkedBytes == g.parkedBytes && g.BeforeParking(now) == now, "I24", g.Name, parkedBytes, g.parkedBytes)
	if gs.Store.Level < feature.Level3 {
		assert(g.Unacked()-g.ackedAhead <= gs.groupLimit(g) && g.deadLetters <= limits.ParkedPerGroupMax+gs.groupLimit(g), "I9", g.Name, g.tracked, g.deadLetters)
	} else {
		assert(leasedNow <= gs.groupLimit(g) || g.consumerCount > 0, "I9", g.Name, leasedNow) // XCLAIM and XAUTOCLAIM may exceed the group's limit on leases
	}
}

// A foldMark is the cluster time up to which a group was last folded completely.
type foldMark int64

func (m *foldMark) set(now int64) { *m = max(*m, foldMark(now)) }

// assertFolded guards code whose result would otherwise depend on how far this replica has folded the group.
func (g *Group) assertFolded() {
	if g.tracked > 0 && int64(g.folded) < g.pager.gs.Store.Stamp.Cluster {
		panic("engine: group " + g.Name + " is used before Set.Enter or Set.Fold")
	}
}

// assertClean guards code that must not meet the entries that a cleanup has yet to visit.
func (g *Group) assertClean() {
	g.assertFolded()
	if g.CleaningUp() {
		panic("engine: group " + g.Name + " is used before its cleanup is finished")
	}
}
