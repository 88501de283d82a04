package group

import (
	"math"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/spill"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/internal/errs"
)

// In every group, a live lease on a message with a concurrency key holds that key. Another message with the same key
// that is received meanwhile is coalesced: it is acknowledged together with the holder, or with any later holder, since
// that delivery starts after the message was published.
//
// A coalesced message stays unacknowledged until then. It is due just after the holder's lease ends, so it is delivered
// if the holder expires, becomes a dead letter or is removed.

// keyBusyRetry is how long, in ms, a message waits when it cannot be coalesced with the holder of its key.
const keyBusyRetry = 1000

// coveredMax is how many coalesced messages one acknowledgement covers at most. Any excess, which can accumulate over
// several failed deliveries, is delivered normally.
const coveredMax = math.MaxUint16

// keyClaims indexes a group's messages by concurrency key. It is not replicated, and may list messages whose state has
// changed since.
type keyClaims struct {
	holders   spill.Tree[uint64, uint64] // by key, the offset of the message whose lease holds it
	coalesced spill.Set[keyOffset]
	kept      int // the holders that the last clean-up left
}

type keyOffset struct{ key, off uint64 }

func (l *Leases) dropClaims() {
	if x := l.claims; x != nil {
		x.holders.Clear()
		x.coalesced.Clear()
		l.claims = nil
	}
}

// claimKey follows the delivery of a message with a concurrency key, and returns errs.OK if its lease now holds the
// key. Otherwise it undoes the delivery, which invalidates m.
func (l *Leases) claimKey(off uint64, m *life.Message, key uint64, wasCoalesced bool) errs.Code {
	g, x := l.g, l.keyClaims()
	at, holder := l.holderOf(x, key)
	if holder == nil {
		g.Unacked.Apply(off, m, m.HoldKey())
		x.holders.Put(key, off)
		return errs.OK
	}
	// If the message was coalesced before, the holder has already counted it, or began after it was published.
	if !wasCoalesced {
		if g.DeadLetters.Exhausted(holder) || holder.Claims() == math.MaxUint16 {
			l.TakeBack(off, m, g.now()+keyBusyRetry)
			return errs.KeyBusy
		}
		g.Unacked.Apply(at, holder, holder.Absorb())
	}
	if !g.Rules().CoalescedWaitForHolder {
		l.acknowledgeOne(off, m)
		return errs.Coalesced
	}
	x.coalesced.Add(keyOffset{key, off})
	// Just after the holder's lease, so that the retry of that message comes first.
	g.Unacked.Apply(off, m, m.Coalesce(min(holder.Deadline()+1, holder.Expiry())))
	return errs.Coalesced
}

// cover acknowledges the messages that are coalesced with the one at offset holder.
func (l *Leases) cover(holder uint64) {
	g := l.g
	if !g.Rules().CoalescedWaitForHolder {
		return
	}
	x := l.keyClaims()
	if x.coalesced.Len() == 0 {
		return
	}
	key, left := l.keyAt(holder), coveredMax
	for next := range x.coalesced.From(keyOffset{key: key}) {
		if next.key != key || left == 0 {
			break
		}
		x.coalesced.Delete(next)
		g.set.Pager.Trim()
		if m := g.Unacked.Find(next.off); l.awaitsCover(next.off, m) {
			left--
			l.acknowledgeOne(next.off, m)
		}
	}
	g.grow(24 * (coveredMax - left))
}

// holdsKey and awaitsCover need a folded message, or nil.
func (l *Leases) holdsKey(off uint64, m *life.Message) bool {
	return m != nil && m.Claims() > 0 && m.Running() && !l.g.Topic.Removed(off)
}

func (l *Leases) awaitsCover(off uint64, m *life.Message) bool {
	return m != nil && m.Coalesced() && !l.g.Topic.Removed(off)
}

// holderOf returns the message whose lease holds a key, or nil.
func (l *Leases) holderOf(x *keyClaims, key uint64) (uint64, *life.Message) {
	messages := &l.g.Unacked
	if x.holders.Len() > 2*max(messages.Inflight(), x.kept)+64 {
		for key, off := range x.holders.From(0) {
			if m, evicted := messages.Locate(off); !l.holdsKey(off, m) && (evicted == nil || !evicted.MayHaveLeases()) {
				x.holders.Delete(key)
			}
		}
		x.kept = x.holders.Len()
	}
	if off, ok := x.holders.Get(key); ok {
		if m := messages.Find(off); l.holdsKey(off, m) {
			return off, m
		}
	}
	return 0, nil
}

// keyClaims returns the index, which it builds again if it is missing or mostly stale.
func (l *Leases) keyClaims() *keyClaims {
	g := l.g
	g.Unacked.AssertFolded()
	if x := l.claims; x != nil && x.coalesced.Len() <= 2*g.Unacked.Len()+64 {
		return x
	}
	l.dropClaims()
	x, pool := &keyClaims{}, g.set.Store.Spill
	if pool == nil { // a fork frees nothing, so it has pages of its own
		pool = spill.NewPool(spill.Config{Bytes: math.MaxInt64})
	}
	x.holders.Pool, x.coalesced.Pool = pool, pool
	for c := range g.Unacked.Chunks() {
		if !c.MayHaveLeases() && !c.MayHaveCoalesced() {
			continue
		}
		c.Each(func(off uint64, m *life.Message) {
			if l.holdsKey(off, m) {
				x.holders.Put(l.keyAt(off), off)
			} else if l.awaitsCover(off, m) {
				x.coalesced.Add(keyOffset{l.keyAt(off), off})
			}
		})
	}
	l.claims = x
	return x
}

func (l *Leases) keyAt(off uint64) uint64 {
	b, i, err := l.g.set.Topics.BlockAt(l.g.Topic, l.g.blockHint, off)
	store.MustRead(err)
	return b.Key(i).ID()
}
