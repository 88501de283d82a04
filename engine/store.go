package engine

import (
	"fmt"

	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/keys"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
)

// Open opens the store that CURRENT points to, creating the first one, and loads its checkpoint.
func Open(o Options) (*Engine, error) {
	e := &Engine{shard: shard.New(o.config())}
	e.shard.Keyspace.Streams, e.speculations.sh = (*keys.Mirror)(e.shard), e.shard
	if err := checkpoint.OpenStore(e.shard); err != nil {
		return nil, err
	}
	return e, nil
}

// Close closes the store without a checkpoint. Entries applied since the last checkpoint must be replayed from the log.
func (e *Engine) Close() error {
	e.shard.CheckpointMu.Lock()
	defer e.shard.CheckpointMu.Unlock()
	e.shard.DBMu.Lock()
	defer e.shard.DBMu.Unlock()
	e.shard.Mu.Lock()
	defer e.shard.Mu.Unlock()
	if e.shard.DB == nil {
		return nil
	}
	err := checkpoint.CloseStore(e.shard.Keyspace)
	e.shard.DB = nil
	e.shard.Failed.CompareAndSwap(nil, &store.Failure{Err: ErrClosed})
	if err != nil {
		return fmt.Errorf("engine: closing the store: %w", err)
	}
	return nil
}
