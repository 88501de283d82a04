package engine

import (
	"maps"
	"math"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// Concurrency keys. In every group, a live lease on a message with a concurrency key holds that key. Another message with the same key
// that is received meanwhile is coalesced: it is acknowledged together with the holder, or with any later holder, since that delivery
// starts after the message was published.
//
// A coalesced message stays unacknowledged until then. It is due just after the holder's lease ends, so it is delivered if the holder
// expires, is dead-lettered or is removed. Below feature level 4 it is acknowledged immediately.

// keyBusyRetry is how long, in ms, a message waits when its key is held and it cannot be coalesced.
const keyBusyRetry = 1000

// coveredMax is the maximum number of coalesced messages that one acknowledgement also acknowledges. Any excess, which can accumulate
// over several failed deliveries, is delivered normally.
const coveredMax = math.MaxUint16

// claimsOf is a local index of a group's concurrency keys. It may list entries that have changed since.
type keyClaims struct {
	holders   map[uint64]uint64              // the offset of each key's holder
	coalesced map[uint64]map[uint64]struct{} // the offsets of each key's coalesced messages
	listed    int                            // the total number of offsets in coalesced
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

// claimKey is called after a message with a concurrency key is leased. errs.OK means that the lease now holds the key. Otherwise the
// lease is undone, l is invalid, and the message was coalesced (errs.Coalesced) or must wait (errs.KeyBusy).
func (gs *groupState) claimKey(g *group, off uint64, l *lease, key uint64) errs.Code {
	x := gs.claimsOf(g)
	at, holder := x.holderOf(g, key)
	if holder == nil {
		l.claims, l.coalesced, x.holders[key] = 1, false, off
		return errs.OK
	}
	if g.delivered--; l.count > 1 {
		g.redelivered--
	}
	if !l.coalesced { // if already coalesced, it was counted by this holder or predates it
		if g.exhausted(holder) || holder.claims == math.MaxUint16 {
			g.takeBack(off, l, gs.Stamp.Cluster+keyBusyRetry)
			return errs.KeyBusy
		}
		holder.claims++
		g.touch(at)
	}
	if gs.Level < feature.Level4 {
		g.acknowledge(off, l)
		gs.noteAcknowledged(g, off)
		return errs.Coalesced
	}
	l.coalesced = true
	x.coalesce(key, off)
	g.takeBack(off, l, min(holder.deadline+1, holder.expiry)) // the holder's own retry comes first
	return errs.Coalesced
}

// cover acknowledges the messages coalesced under the key of a holder that was just acknowledged. It invalidates every *lease.
func (gs *groupState) cover(g *group, holder uint64) {
	if gs.Level < feature.Level4 {
		return
	}
	x := gs.claimsOf(g)
	if x.listed == 0 {
		return
	}
	key := gs.keyAt(g, holder)
	offs, left := x.coalesced[key], coveredMax
	x.listed -= len(offs)
	delete(x.coalesced, key)
	for _, off := range order.SortedKeys(offs) {
		gs.pager.trim()
		switch l := g.find(off); {
		case !g.awaitsCover(off, l):
		case left == 0:
			x.coalesce(key, off)
		default:
			left--
			g.acknowledge(off, l)
			gs.noteAcknowledged(g, off)
		}
	}
	gs.DirtyBytes.Add(int64(24 * (coveredMax - left)))
}

// holdsKey reports whether a folded entry holds its message's concurrency key.
func (g *group) holdsKey(off uint64, l *lease) bool {
	return l != nil && l.claims > 0 && l.running() && !g.topic.Removed(off)
}

// awaitsCover reports whether a folded entry is a coalesced message.
func (g *group) awaitsCover(off uint64, l *lease) bool {
	return l != nil && l.coalesced && l.state == released && !g.topic.Removed(off)
}

// holderOf returns the lease that holds a key, or nil. The group must be folded.
func (x *keyClaims) holderOf(g *group, key uint64) (uint64, *lease) {
	if len(x.holders) > 2*g.inflight+64 {
		maps.DeleteFunc(x.holders, func(_, off uint64) bool {
			l, evicted := g.locate(off)
			return !g.holdsKey(off, l) && (evicted == nil || evicted.summary.leaseEnd == order.Never)
		})
	}
	if off, ok := x.holders[key]; ok {
		if l := g.find(off); g.holdsKey(off, l) {
			return off, l
		}
	}
	return 0, nil
}

// claimsOf returns a folded group's concurrency key index, rebuilding it if it is missing or mostly stale.
func (gs *groupState) claimsOf(g *group) *keyClaims {
	if x := g.claims; x != nil && x.listed <= 2*g.live+64 {
		return x
	}
	x := &keyClaims{holders: make(map[uint64]uint64), coalesced: make(map[uint64]map[uint64]struct{})}
	for c := range g.chunksIn(0, order.Endless) {
		if c.evicted() && c.summary.leaseEnd == order.Never && !c.summary.coalesced {
			continue
		}
		g.eachIn(c, 0, order.Endless, func(off uint64, l *lease) {
			if g.holdsKey(off, l) {
				x.holders[gs.keyAt(g, off)] = off
			} else if g.awaitsCover(off, l) {
				x.coalesce(gs.keyAt(g, off), off)
			}
		})
	}
	g.claims = x
	return x
}

func (gs *groupState) keyAt(g *group, off uint64) uint64 {
	b, i, err := gs.Topics.BlockAt(g.topic, g.cur, off)
	store.MustRead(err)
	return b.Key(i).ID()
}
