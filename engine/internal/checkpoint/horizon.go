package checkpoint

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

type blockID struct{ topic, base uint64 }

// A Horizon says what a checkpoint may reclaim: what had expired when it began, except the blocks,
// packs and parts of the dead letters that it could not copy. A message becomes a dead letter no
// later than it expires, so all of those are known before anything is reclaimed.
type Horizon struct {
	// now is the cluster time, and tick the last tick of the expiry index to sweep.
	now, tick int64
	// large is the time as of which the parts of large messages are reclaimed.
	large    int64
	blocks   map[blockID]bool
	messages map[proto.MessageID]bool
}

// NewHorizon returns the horizon of the applied state. The caller holds Mu.
func NewHorizon(st *store.Store) *Horizon {
	return &Horizon{now: st.Stamp.Cluster, large: st.Stamp.Cluster, tick: max(st.Stamp.Cluster/store.ExpiryUnit, st.Swept),
		blocks: make(map[blockID]bool), messages: make(map[proto.MessageID]bool)}
}

// holdDelayed keeps the delayed messages from the due time next on. They have yet to mature, and may then
// become dead letters even if they have expired.
func (h *Horizon) holdDelayed(next, swept int64) {
	h.large = min(h.now, next-1)
	h.tick = max(h.large/store.ExpiryUnit, swept)
}

func (h *Horizon) hold(k *keptItem) { h.blocks[k.block()], h.messages[k.d.ID] = true, true }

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
