//go:build invariants

package group

import (
	"math/bits"
	"reflect"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// CheckInvariants asserts the invariants of groups and of what they share.
func (gs *Set) CheckInvariants(assert func(bool, string, ...any)) {
	held, leases, slots := 0, 0, 0
	for _, t := range gs.Topics.ByInc {
		for _, g := range Of(t).ByInc {
			gs.checkGroup(g, assert)
			held += g.Unsettled()
			leases += g.Inflight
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
	assert(g.Next <= g.Topic.Next && g.Inc <= gs.Incarnations, "I5", g.Name, g.Next)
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
	leaseEnds, pending, ready, expiring := items(g.leaseEnds), items(g.Pending), items(g.Ready), items(g.Expiring)
	isReady := func(t order.Timer, dep uint64) bool {
		return t.At <= now && (ready[t] || g.Excluded(dep)) && (dep == 0 || g.readyOf[dep] != nil && slices.Contains(*g.readyOf[dep], t))
	}
	assert(g.Shift == gs.ChunkShift() && slices.Equal(g.order, order.SortedKeys(g.Chunks)), "I6", g.Name)
	for key, stub := range g.Chunks {
		c, s := gs.Pager.open(stub), stub.Summary
		if s == nil {
			indexed += c.live
		} else {
			indexed += len(s.classes)
			assert(reflect.DeepEqual(s, c.summarize(s.at, s.hash)) && (stub.unsaved != nil || stub.stored && !stub.Dirty), "I21", g.Name, key)
			assert(s.firstExpiry == order.Never || expiring[order.Timer{At: s.firstExpiry, Off: c.Base}], "I8", g.Name, key)
			assert(s.leaseEnd == order.Never || leaseEnds[order.Timer{At: s.leaseEnd, Off: c.Base}], "I8", g.Name, key)
			for _, k := range s.classes {
				assert(k.due == order.Never || pending[c.firstRetry(&k)] || isReady(c.firstRetry(&k), k.dep), "I8", g.Name, key)
			}
		}
		noteBytes += c.noteBytes()
		n := 0
		for i := range c.Slots {
			l := &c.Slots[i]
			assert(i == 0 || c.Slots[i-1].low < l.low, "I6", g.Name, key)
			if l.State == slotFree {
				continue
			}
			n++
			off := c.offset(l)
			assert(off < g.Topic.Next && off>>g.Shift == key && l.Kept == g.Kept.Has(off), "I6", g.Name, off)
			if !g.Passed(off, l.Dep) {
				ahead++
			}
			switch l.Kind() {
			case KindLeased:
				if inflight++; min(l.Deadline, l.Expiry) > now {
					leasedNow++
				}
			case KindParked:
				parkedCount++
			case KindSettled:
				settled++
			case KindWaiting:
			}
			if l.Kept {
				kept++
			}
			owned[l.Consumer]++
			assert(l.State != SettledAhead || !g.Passed(off, l.Dep), "I6", g.Name, off)
			assert(l.Epoch > 0 && l.Epoch <= g.Epoch && !epochs[l.Epoch], "I7", g.Name, off, l.Epoch)
			epochs[l.Epoch] = true
			assert((l.Count > 0 || l.State == Released || l.State == SettledAhead || g.consumerCount > 0) && l.Granted <= now, "I7", g.Name, off)
			if s != nil {
				continue
			}
			assert(l.Expiry == order.Never || expiring[order.Timer{At: l.Expiry, Off: off}], "I8", g.Name, off)
			switch {
			case l.Idle():
			case l.Flags&flagReady != 0:
				assert(isReady(order.Timer{At: l.Due(), Off: off}, l.Dep), "I8", g.Name, off)
			case l.Running():
				assert(l.Deadline == order.Never || leaseEnds[order.Timer{At: l.Deadline, Off: off}], "I8", g.Name, off)
			default:
				assert(l.Due() == order.Never || pending[order.Timer{At: l.Due(), Off: off}], "I8", g.Name, off)
			}
		}
		assert(n == stub.live && n > 0, "I6", g.Name, key)
		live += n
	}
	for _, mask := range g.Kept {
		kept -= bits.OnesCount64(mask)
	}
	for num, c := range g.byNum {
		assert(c.Pending == owned[num], "I6", g.Name, c.name, c.Pending, owned[num])
	}
	assert(live == g.Live && ahead == g.Ahead && inflight == g.Inflight, "I6", g.Name, live, g.Live, ahead, g.Ahead, inflight, g.Inflight)
	assert(parkedCount == g.ParkedCount && settled == g.Settled && kept == 0, "I6", g.Name, parkedCount, g.ParkedCount, settled, g.Settled, kept)
	assert(indexed == g.indexed && noteBytes == g.noteBytes, "I21", g.Name, indexed, g.indexed, noteBytes, g.noteBytes)
	if gs.Level < feature.Level3 {
		assert(g.Unsettled()-g.Settled <= gs.groupLimit(g) && g.ParkedCount <= limits.ParkedPerGroupMax+gs.groupLimit(g), "I9", g.Name, g.Live, g.ParkedCount)
	} else {
		assert(leasedNow <= gs.groupLimit(g) || g.consumerCount > 0, "I9", g.Name, leasedNow) // XCLAIM and XAUTOCLAIM may exceed the group's limit on leases
	}
}
