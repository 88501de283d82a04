package engine

import (
	"maps"
	"math"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// Concurrency keys. In every group, the live lease of a message with a concurrency key holds that key. Another message of the key that is
// claimed meanwhile is coalesced: the holder's acknowledgement has to cover it, as does that of any later holder, whose delivery starts
// after the message was published.
//
// A coalesced message stays in the unsettled set until such an acknowledgement. It is due just after the holder's lease ends, so it is
// delivered if the holder expires, is parked or is removed. Below level 4 it counts as acknowledged at once.

// keyBusyRetry is how long, in ms, a message waits when its key is held and it cannot be coalesced.
const keyBusyRetry = 1000

// coveredMax bounds the coalesced messages that one acknowledgement settles. More can gather over several failed deliveries; those are
// delivered.
const coveredMax = math.MaxUint16

// keyClaims is a local index of a group's concurrency keys. It may list entries that have changed since.
type keyClaims struct {
	holders   map[uint64]uint64              // the offset of each key's holder
	coalesced map[uint64]map[uint64]struct{} // the offsets of each key's coalesced messages
	listed    int                            // the number of those offsets
}

func (x *keyClaims) coalesce(key, off uint64) {
	offs := x.coalesced[key]
	if offs == nil {
		offs = make(map[uint64]struct{})
		x.coalesced[key] = offs
	}
	x.listed -= len(offs)
	offs[off] = struct{}{}
	x.listed += len(offs)
}

// claimKey follows the grant of a message with a concurrency key. errs.OK means that the lease holds the key now. Otherwise the grant is
// undone, l is invalid, and the message was coalesced (errs.Coalesced) or waits (errs.KeyBusy).
func (e *Engine) claimKey(g *group, off uint64, l *lease, key uint64) errs.Code {
	x := e.keyClaims(g)
	at, holder := x.holderOf(g, key)
	if holder == nil {
		l.claims, l.coalesced, x.holders[key] = 1, false, off
		return errs.OK
	}
	if g.delivered--; l.count > 1 {
		g.redelivered--
	}
	if !l.coalesced { // otherwise this holder has counted it, or started later
		if g.exhausted(holder) || holder.claims == math.MaxUint16 {
			g.takeBack(off, l, e.stamp.Cluster+keyBusyRetry)
			return errs.KeyBusy
		}
		holder.claims++
		g.touch(at)
	}
	if e.level < feature.Level4 {
		g.acknowledge(off, l)
		e.noteDone(g, off)
		return errs.Coalesced
	}
	l.coalesced = true
	x.coalesce(key, off)
	g.takeBack(off, l, min(holder.deadline+1, holder.expiry)) // the holder's own retry comes first
	return errs.Coalesced
}

// cover acknowledges the messages that were coalesced under the key of a holder that has just been acknowledged. It invalidates every *lease.
func (e *Engine) cover(g *group, holder uint64) {
	if e.level < feature.Level4 {
		return
	}
	x := e.keyClaims(g)
	if x.listed == 0 {
		return
	}
	key := e.keyAt(g, holder)
	offs, left := x.coalesced[key], coveredMax
	x.listed -= len(offs)
	delete(x.coalesced, key)
	for _, off := range sortedKeys(offs) {
		e.pager.trim()
		switch l := g.find(off); {
		case !g.awaitsCover(off, l):
		case left == 0:
			x.coalesce(key, off)
		default:
			left--
			g.acknowledge(off, l)
			e.noteDone(g, off)
		}
	}
	e.dirtRough.Add(int64(24 * (coveredMax - left)))
}

// holdsKey reports whether a folded entry holds its message's concurrency key.
func (g *group) holdsKey(off uint64, l *lease) bool {
	return l != nil && l.claims > 0 && l.running() && !g.topic.removed(off)
}

// awaitsCover reports whether a folded entry is a coalesced message.
func (g *group) awaitsCover(off uint64, l *lease) bool {
	return l != nil && l.coalesced && l.state == released && !g.topic.removed(off)
}

// holderOf returns the lease that holds a key, nil without one. The group is folded.
func (x *keyClaims) holderOf(g *group, key uint64) (uint64, *lease) {
	if len(x.holders) > 2*g.inflight+64 {
		maps.DeleteFunc(x.holders, func(_, off uint64) bool {
			l, evicted := g.locate(off)
			return !g.holdsKey(off, l) && (evicted == nil || evicted.summary.leaseEnd == never)
		})
	}
	if off, ok := x.holders[key]; ok {
		if l := g.find(off); g.holdsKey(off, l) {
			return off, l
		}
	}
	return 0, nil
}

// keyClaims returns the index of a folded group. It builds one if there is none, or if most of it is obsolete.
func (e *Engine) keyClaims(g *group) *keyClaims {
	if x := g.claims; x != nil && x.listed <= 2*g.live+64 {
		return x
	}
	x := &keyClaims{holders: make(map[uint64]uint64), coalesced: make(map[uint64]map[uint64]struct{})}
	for c := range g.chunksIn(0, endless) {
		if c.evicted() && c.summary.leaseEnd == never && !c.summary.coalesced {
			continue
		}
		g.eachIn(c, 0, endless, func(off uint64, l *lease) {
			if g.holdsKey(off, l) {
				x.holders[e.keyAt(g, off)] = off
			} else if g.awaitsCover(off, l) {
				x.coalesce(e.keyAt(g, off), off)
			}
		})
	}
	g.claims = x
	return x
}

func (e *Engine) keyAt(g *group, off uint64) uint64 {
	b, i, err := e.blockAt(g.topic, g.cur, off)
	if err != nil {
		panic(pageFault{err})
	}
	return b.key(i).id()
}
