package engine

import (
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/store"
)

// Reopen closes the current generation and opens the one that Install.Commit switched to. It must not run concurrently with Apply.
func (e *Engine) Reopen() error {
	e.shard.CheckpointMu.Lock()
	defer e.shard.CheckpointMu.Unlock()
	gen, ok, err := store.ReadCurrent(e.shard.Config.FS, e.shard.Config.Dir)
	if err != nil {
		return err
	}
	if !ok {
		return &CorruptError{File: e.shard.Config.FS.PathJoin(e.shard.Config.Dir, store.CurrentFile), Detail: "missing", Remedy: store.RemedyReplace}
	}
	e.shard.DBMu.Lock()
	defer e.shard.DBMu.Unlock()
	e.shard.Mu.Lock()
	defer e.shard.Mu.Unlock()
	e.speculations.invalidate(nil)
	if e.shard.DB != nil {
		if err := checkpoint.CloseStore(e.shard.Keyspace); err != nil {
			e.shard.Config.Logger.Warn("closing the replaced state", "error", err)
		}
		e.shard.DB = nil
	}
	if err := checkpoint.OpenGeneration(e.shard, gen); err != nil {
		e.shard.Fail(err)
		return err
	}
	e.shard.Installed = nil
	return e.shard.RemoveGenerations(gen)
}
