package group

import (
	"math"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/spill"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/internal/errs"
)

// Concurrency keys. In every group, a live lease on a message with a concurrency key holds that key. Another message with the same key
// that is received meanwhile is coalesced: it is acknowledged together with the holder, or with any later holder, since that delivery
// starts after the message was published.
//
// A coalesced message stays unacknowledged until then. It is due just after the holder's lease ends, so it is delivered if the holder
// expires, is dead-lettered or is removed. Below feature level 4 it is acknowledged immediately.

// keyBusyRetry is how long, in ms, a message waits when another lease holds its concurrency key and it cannot be merged into that delivery
// (coalesced).
const keyBusyRetry = 1000

// coveredMax is the maximum number of coalesced messages that one acknowledgement also acknowledges. Any excess, which can accumulate
// over several failed deliveries, is delivered normally.
const coveredMax = math.MaxUint16

// keyClaims indexes a group's messages by concurrency key. It is not replicated, and may list messages whose state has changed since.
type keyClaims struct {
	holders   spill.Tree[uint64, uint64] // by concurrency key, the offset of the message whose lease holds it
	coalesced spill.Set[keyOffset]
	kept      int // the holders that the last clean-up left
}

type keyOffset struct{ key, off uint64 }

func (g *Group) dropClaims() {
	if x := g.Claims; x != nil {
		x.holders.Clear()
		x.coalesced.Clear()
		g.Claims = nil
	}
}

// ClaimKey must be called after a message with a concurrency key is leased. It returns errs.OK if the lease now holds the key. If another
// lease holds the key, it undoes the new lease, which invalidates l, and returns errs.Coalesced (the message will be acknowledged with the
// holder) or errs.KeyBusy (it is retried later).
func (gs *Set) ClaimKey(g *Group, off uint64, l *Lease, key uint64) errs.Code {
	x := gs.claimsOf(g)
	at, holder := x.holderOf(g, key)
	if holder == nil {
		l.claims, l.coalesced = 1, false
		x.holders.Put(key, off)
		return errs.OK
	}
	g.delivered--
	if l.count > 1 {
		g.redelivered--
	}
	// Add the message to the key holder's count of coalesced messages only the first time. If it was coalesced before, the holder has
	// already counted it, or began after it was published.
	if !l.coalesced {
		if g.Exhausted(holder) || holder.claims == math.MaxUint16 {
			g.TakeBack(off, l, gs.Store.Stamp.Cluster+keyBusyRetry)
			return errs.KeyBusy
		}
		holder.claims++
		g.touch(at)
	}
	if gs.Store.Level < feature.Level4 {
		g.Acknowledge(off, l)
		gs.NoteAcknowledged(g, off)
		return errs.Coalesced
	}
	l.coalesced = true
	x.coalesced.Add(keyOffset{key, off})
	// Make the message due just after the lease that holds its concurrency key ends, so that the retry of that lease's message comes first.
	g.TakeBack(off, l, min(holder.deadline+1, holder.expiry))
	return errs.Coalesced
}

// Cover must be called after the message at offset holder is acknowledged. It also acknowledges the messages that were coalesced with it,
// because they have the same concurrency key. It invalidates every *Lease.
func (gs *Set) Cover(g *Group, holder uint64) {
	if gs.Store.Level < feature.Level4 {
		return
	}
	x := gs.claimsOf(g)
	if x.coalesced.Len() == 0 {
		return
	}
	key, left := gs.keyAt(g, holder), coveredMax
	for m := range x.coalesced.From(keyOffset{key: key}) {
		if m.key != key || left == 0 {
			break
		}
		x.coalesced.Delete(m)
		gs.Pager.Trim()
		if off, l := m.off, g.Find(m.off); g.awaitsCover(off, l) {
			left--
			g.Acknowledge(off, l)
			gs.NoteAcknowledged(g, off)
		}
	}
	gs.Store.DirtyBytes.Add(int64(24 * (coveredMax - left)))
}

// HoldsKey reports whether a message's lease holds its concurrency key. The group's expired leases must have been processed (Group.Fold).
func (g *Group) HoldsKey(off uint64, l *Lease) bool {
	return l != nil && l.claims > 0 && l.Running() && !g.Topic.Removed(off)
}

// awaitsCover reports whether a message waits to be acknowledged with another that has its concurrency key. The group's expired leases must
// have been processed (Group.Fold).
func (g *Group) awaitsCover(off uint64, l *Lease) bool {
	return l != nil && l.coalesced && l.state == Released && !g.Topic.Removed(off)
}

// holderOf returns the lease that holds a concurrency key, or nil.
func (x *keyClaims) holderOf(g *Group, key uint64) (uint64, *Lease) {
	g.assertFolded()
	if x.holders.Len() > 2*max(g.inflight, x.kept)+64 {
		for key, off := range x.holders.From(0) {
			if l, evicted := g.Locate(off); !g.HoldsKey(off, l) && (evicted == nil || evicted.Summary.leaseEnd == order.Never) {
				x.holders.Delete(key)
			}
		}
		x.kept = x.holders.Len()
	}
	if off, ok := x.holders.Get(key); ok {
		if l := g.Find(off); g.HoldsKey(off, l) {
			return off, l
		}
	}
	return 0, nil
}

// claimsOf returns a group's concurrency key index, rebuilding it if it is missing or mostly stale.
func (gs *Set) claimsOf(g *Group) *keyClaims {
	g.assertFolded()
	if x := g.Claims; x != nil && x.coalesced.Len() <= 2*g.tracked+64 {
		return x
	}
	g.dropClaims()
	x, pool := &keyClaims{}, gs.Store.Spill
	if pool == nil { // a fork frees nothing, so it has pages of its own
		pool = spill.NewPool(spill.Config{Bytes: math.MaxInt64})
	}
	x.holders.Pool, x.coalesced.Pool = pool, pool
	for c := range g.ChunksIn(0, order.Endless) {
		if c.Evicted() && c.Summary.leaseEnd == order.Never && !c.Summary.coalesced {
			continue
		}
		g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
			if g.HoldsKey(off, l) {
				x.holders.Put(gs.keyAt(g, off), off)
			} else if g.awaitsCover(off, l) {
				x.coalesced.Add(keyOffset{gs.keyAt(g, off), off})
			}
		})
	}
	g.Claims = x
	return x
}

func (gs *Set) keyAt(g *Group, off uint64) uint64 {
	b, i, err := gs.Topics.BlockAt(g.Topic, g.blockHint, off)
	store.MustRead(err)
	return b.Key(i).ID()
}
