package engine

import (
	"maps"
	"math"

	"tercet.dev/tercet/internal/errs"
)

// Concurrency keys. In every group, the live lease of a message with a concurrency key holds that key. Another message of the key that is
// claimed meanwhile is coalesced: it counts as acknowledged, and the holder's acknowledgement has to cover it. If the holder fails, its
// next delivery starts after those messages were published, and so covers them.

// keyBusyRetry is how long, in ms, a message waits when its key is held and it cannot be coalesced.
const keyBusyRetry = 1000

// claimKey follows the grant of a message with a concurrency key. errs.OK means that the lease holds the key now. Otherwise the grant is
// undone, l is invalid, and the message was coalesced (errs.Coalesced) or waits (errs.KeyBusy).
func (e *Engine) claimKey(g *group, off uint64, l *lease, key uint64) errs.Code {
	at, holder := e.holderOf(g, key)
	if holder == nil {
		l.claims, g.holders[key] = 1, off
		return errs.OK
	}
	if g.delivered--; l.count > 1 {
		g.redelivered--
	}
	// Nothing would cover the message if the holder's last delivery failed.
	if g.exhausted(holder) || holder.claims == math.MaxUint16 {
		l.count--
		l.base = min(l.base, l.count)
		g.release(off, l, e.stamp.Cluster+keyBusyRetry)
		return errs.KeyBusy
	}
	holder.claims++
	g.touch(at)
	g.acknowledge(off, l)
	e.noteDone(g, off)
	return errs.Coalesced
}

// holdsKey reports whether a folded entry holds its message's concurrency key.
func (g *group) holdsKey(off uint64, l *lease) bool {
	return l != nil && l.claims > 0 && l.running() && !g.topic.removed(off)
}

// holderOf returns the lease that holds a key, nil without one. The group is folded. group.holders may list leases that have ended.
func (e *Engine) holderOf(g *group, key uint64) (uint64, *lease) {
	if g.holders == nil {
		e.findHolders(g)
	}
	if len(g.holders) > 2*g.inflight+64 {
		maps.DeleteFunc(g.holders, func(_, off uint64) bool {
			l, evicted := g.locate(off)
			return !g.holdsKey(off, l) && (evicted == nil || evicted.summary.leaseEnd == never)
		})
	}
	if off, ok := g.holders[key]; ok {
		if l := g.find(off); g.holdsKey(off, l) {
			return off, l
		}
	}
	return 0, nil
}

func (e *Engine) findHolders(g *group) {
	g.holders = make(map[uint64]uint64)
	for c := range g.chunksIn(0, endless) {
		if c.evicted() && c.summary.leaseEnd == never {
			continue
		}
		g.eachIn(c, 0, endless, func(off uint64, l *lease) {
			if !g.holdsKey(off, l) {
				return
			}
			b, i, err := e.blockAt(g.topic, g.cur, off)
			if err != nil {
				panic(pageFault{err})
			}
			g.holders[b.key(i).id()] = off
		})
	}
}
