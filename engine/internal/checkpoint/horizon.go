package checkpoint

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

type blockID struct{ topic, base uint64 }

// A Horizon says what a checkpoint may reclaim: what had expired when it began, except the blocks,
// packs and parts of the dead letters that it has not copied. A message becomes a dead letter no
// later than it expires, so all of those are known before anything is reclaimed.
type Horizon struct {
	// now is the cluster time, and tick the last tick of the expiry index to sweep.
	now, tick int64
	// large is the time as of which the parts of large messages are reclaimed.
	large int64
	// blocks are held. Those among them that are unreadable are not tried again.
	blocks, unreadable map[blockID]bool
	// delayed has the log entries whose rows have the payloads of held delayed messages.
	delayed map[topic.DelayedEntry]bool
}

// NewHorizon returns the horizon of the applied state. The caller holds Mu.
func NewHorizon(st *store.Store) *Horizon {
	return &Horizon{now: st.Stamp.Cluster, large: st.Stamp.Cluster, tick: max(st.Stamp.Cluster/store.ExpiryUnit, st.Swept),
		blocks: make(map[blockID]bool), unreadable: make(map[blockID]bool),
		delayed: make(map[topic.DelayedEntry]bool)}
}

// holdDelayed keeps the delayed messages from the due time next on. They have yet to mature, and may then
// become dead letters even if they have expired.
func (h *Horizon) holdDelayed(next, swept int64) {
	h.large = min(h.now, next-1)
	h.tick = max(h.large/store.ExpiryUnit, swept)
}

// expired returns the time up to which the checkpoint reclaims what has expired.
func (h *Horizon) expired() int64 { return max(h.now, h.tick*store.ExpiryUnit) }

// hold keeps what a message of a block needs.
func (h *Horizon) hold(b blockID, id proto.MessageID) {
	h.blocks[b] = true
	if id.Kind == proto.KindDelayed {
		h.delayed[topic.DelayedEntry{Topic: b.topic, Index: id.Index}] = true
	}
}

// holdParts keeps the parts of the large messages in held blocks.
func (h *Horizon) holdParts(us *upload.Set) error {
	if len(h.blocks) == 0 {
		return us.HoldParts(nil)
	}
	return us.HoldParts(func(inc uint64, id proto.MessageID) (bool, error) {
		us.Store.Mu.RLock()
		defer us.Store.Mu.RUnlock()
		t := us.Topics.ByInc[inc]
		if t == nil {
			return false, nil
		}
		off, found, err := us.Topics.OffsetOf(t, id)
		return found && t.AwaitsCopy(off), err
	})
}

// beyond raises the expiry of something that is held, so that the next sweep looks at it again.
func (h *Horizon) beyond(expiry int64) int64 { return max(expiry, h.tick*store.ExpiryUnit+1) }

// holdPacks keeps the packs of the held blocks from expiring in this checkpoint.
func (h *Horizon) holdPacks(ts *topic.Set) error {
	for b := range h.blocks { // map order does not matter
		number, err := ts.PackOf(b.topic, b.base)
		if err != nil {
			return err
		}
		ts.Store.Mu.Lock()
		ts.Store.Packs.Extend(number, h.beyond(0))
		ts.Store.Mu.Unlock()
	}
	return nil
}
