package handle

import "tercet.dev/tercet/internal/budget"

// SetTightest calls store.Store.SetTightest.
func (h *Handle) SetTightest(v budget.Voter) { h.Shard.Store.SetTightest(v) }

// Tightest calls store.Store.Tightest.
func (h *Handle) Tightest() budget.Voter { return h.Shard.Store.Tightest() }

// Creates calls shard.Shard.Creates.
func (h *Handle) Creates(cmd []byte) bool {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	return h.Shard.Creates(cmd)
}

// IndexGrowth calls shard.Shard.IndexGrowth.
func (h *Handle) IndexGrowth(cmd []byte) int64 {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	return h.Shard.IndexGrowth(cmd)
}

// SpillBytes returns the size of the spill file.
func (h *Handle) SpillBytes() int64 {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	_, file := h.Shard.Store.Spill.Usage()
	return file
}
