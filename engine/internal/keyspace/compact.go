package keyspace

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/engine/internal/storage/store"
)

// keyspaceCompactor frees the disk space of deleted keyspace rows. Pebble compacts only as writes arrive, so a queue that was drained
// because the disk is full would keep its space. It is local to a node.
type keyspaceCompactor struct {
	// settled is set if no checkpoint has written keyspace rows since the last compaction began. running is set during a compaction. began
	// is the cluster time at which the last one began.
	settled, running atomic.Bool
	began            atomic.Int64
	// cancel ends the running compaction. CheckpointMu guards it.
	cancel context.CancelFunc
	done   sync.WaitGroup
}

// compactRate, in bytes per millisecond, sets the minimum interval between compactions: the keyspace's size divided by this rate. The
// limit is needed because Pebble may overestimate the garbage.
const compactRate = 5 << 10

// Garbage reports whether compacting the keyspace is worthwhile at cluster time now. DBMu is held.
func (ks *State) Garbage(now int64) bool {
	c := &ks.Compactor
	since := now - c.began.Load()
	if c.settled.Load() || c.running.Load() || since < store.ReclaimEvery {
		return false
	}
	stored, urgency := ks.Store.RowBytes(store.RowKeyspace), uint64(1)
	if ks.Store.Pressure.Load() {
		urgency = 4
	}
	if stored < uint64(ks.Store.Config.PackBytes)/4 || uint64(since) < stored/compactRate/urgency {
		return false
	}
	estimate := ks.Store.DB.Metrics().Table.Garbage
	// Double Pebble's estimate of the garbage. It averages value sizes over the tombstones too, which halves the estimate for a table whose
	// rows are all deleted.
	garbage := min(2*estimate.PointDeletionsBytesEstimate+estimate.RangeDeletionsBytesEstimate, stored)
	return 2*urgency*garbage >= stored && stored-garbage <= store.FreeBytes(ks.Store.Config.FS, ks.Store.Config.Dir)/2
}

// Compact starts a compaction if one is worthwhile. It follows a checkpoint, with CheckpointMu and DBMu held, but later checkpoints
// do not wait for it.
func (ks *State) Compact(now int64) {
	if !ks.Garbage(now) {
		return
	}
	c, db := &ks.Compactor, ks.Store.DB
	ctx, cancel := context.WithCancel(context.Background())
	c.cancel = cancel
	c.settled.Store(true)
	c.running.Store(true)
	c.began.Store(now)
	c.done.Add(1)
	ks.Store.Config.Spawn(func() {
		defer c.done.Done()
		defer c.running.Store(false)
		defer cancel()
		if err := db.Compact(ctx, ks.Store.Key(store.RowKeyspace), ks.Store.KeyEnd(store.RowKeyspace), false); ks.Store.CompactionError(err) != nil && ctx.Err() == nil {
			ks.Store.Fail(fmt.Errorf("engine: compacting the keyspace: %w", err))
		}
	})
}

// Stop ends the running compaction before the store is closed.
func (c *keyspaceCompactor) Stop() {
	if c.cancel != nil {
		c.cancel()
	}
	c.done.Wait()
	c.settled.Store(false)
}
