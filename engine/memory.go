package engine

import "tercet.dev/tercet/internal/budget"

// These methods let a leader refuse what would not fit in a voter's memory.

// SetTightest tells transactions which voter has the least memory to spare.
func (e *Engine) SetTightest(v budget.Voter) { e.shard.Store.SetTightest(v) }

// Tightest returns the voter of SetTightest.
func (e *Engine) Tightest() budget.Voter { return e.shard.Store.Tightest() }

// Creates reports whether an encoded command would add state that is not paged, such as a topic.
func (e *Engine) Creates(cmd []byte) bool {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Creates(cmd)
}

// IndexGrowth returns the bytes that keyed groups would have yet to index after an encoded command, or 0 if it adds few.
func (e *Engine) IndexGrowth(cmd []byte) int64 {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.IndexGrowth(cmd)
}

// SpillBytes returns the disk space of the indexes that exceed their memory.
func (e *Engine) SpillBytes() int64 {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	_, file := e.shard.Store.Spill.Usage()
	return file
}
