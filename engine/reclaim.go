package engine

import (
	"context"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Disk space is reclaimed by checkpoints: they delete expired packs, rewrite those that are mostly dead, and compact the rows of delayed
// messages. This file tells the engine's owner when a checkpoint is worth making for that alone.

// The minimum intervals between a durable checkpoint and one made to reclaim space, in milliseconds of cluster time.
const (
	// reclaimEvery is the interval for checkpoints that only reclaim packs.
	reclaimEvery = 10_000
	// reclaimRowsEvery is the interval for checkpoints that delete expired delayed or large messages, whose size is not known in advance.
	reclaimRowsEvery = 30_000
	// reclaimPressureEvery is the interval under disk pressure, when checkpoints are made unconditionally.
	reclaimPressureEvery = 4_000
)

// reclaimState is local to a node; nothing replicated depends on it.
type reclaimState struct {
	pressure atomic.Bool
	// stagedRowCount is the number of delayed-payload rows at the last count, and stagedDeleted the number deleted since. stagedPurged is
	// set after a range deletion. Engine.cpMu guards all three.
	stagedRowCount, stagedDeleted uint64
	stagedPurged                  bool
	compactor                     keyspaceCompactor
}

// SetDiskPressure tells the engine whether its disk is nearly full. Checkpoints then rewrite packs that they would otherwise leave.
func (e *Engine) SetDiskPressure(on bool) { e.pressure.Store(on) }

// NeedsReclaim reports whether a checkpoint as of cluster time now would free disk space. The engine's time advances only with entries,
// so the caller proposes a Tick first.
func (e *Engine) NeedsReclaim(now int64) bool {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	durable := e.durable.Load()
	if e.Err() != nil || e.exporting() {
		return false
	}
	if durable == nil {
		return e.pressure.Load()
	}
	since, pressure := now-durable.stamp.Cluster, e.pressure.Load()
	if pressure && since >= reclaimPressureEvery {
		return true
	}
	e.mu.RLock()
	due := e.packs.Unfinished() && since >= reclaimEvery/10 || since >= reclaimEvery && (e.packs.Expired(now-expiryUnit) || e.packs.ScanDue(now, pressure))
	e.mu.RUnlock()
	return due || since >= reclaimEvery && e.keyspaceGarbage(now) || since >= reclaimRowsEvery && (e.anyExpired(rowLargeExpiry, now) || e.anyExpired(rowStagedExpiry, now))
}

// anyExpired reports whether an expiry index has a row that is due at now. It returns true on a read error, which the checkpoint then
// reports.
func (e *Engine) anyExpired(kind byte, now int64) bool {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(kind), UpperBound: e.keys.key(kind, uint64(now/expiryUnit))})
	if err != nil {
		return true
	}
	found := it.First()
	return it.Close() != nil || found
}

// compactStaged compacts the rows of delayed payloads if most of their disk space is garbage. An idle Pebble would not, because the values
// are in blob files and the tables with the tombstones are tiny. It runs after a checkpoint, with cpMu and dbMu held.
func (e *Engine) compactStaged() (err error) {
	if !e.stagedPurged && e.stagedDeleted <= e.stagedRowCount/4 {
		return nil
	}
	defer e.damaged(&err)
	stored := max(e.rowBytes(rowStaged), e.db.Metrics().BlobFiles.ReferencedValueSize)
	if stored < uint64(e.o.packBytes)/4 {
		return nil
	}
	it, err := e.inOrder(rowStaged)
	if err != nil {
		return err
	}
	e.stagedRowCount, e.stagedDeleted, e.stagedPurged = 0, 0, false
	live := uint64(0)
	for it.First(); it.Valid(); it.Next() {
		value := it.LazyValue()
		live += uint64(len(it.Key()) + value.Len())
		e.stagedRowCount++
	}
	if err := it.Close(); err != nil || stored <= 2*live || live > roomOn(e.o.FS, e.o.Dir)/2 {
		return err
	}
	return e.db.Compact(context.Background(), e.keys.key(rowStaged), keyspaceEnd(e.keys, rowStaged), false)
}

// rowBytes estimates the disk space of a kind of rows. It undercounts values in blob files, which Pebble apportions by the size of their keys.
func (e *Engine) rowBytes(kind byte) uint64 {
	bytes, _ := e.db.EstimateDiskUsage(e.keys.key(kind), keyspaceEnd(e.keys, kind)) // it fails only for an inverted range
	return bytes
}

// DiskUsage is what the engine keeps on disk, in bytes.
type DiskUsage struct {
	// Live estimates the size of the Valkey keys and the live messages. It reflects removals within two minutes.
	Live uint64
	// Stored is the size of the packs and of Pebble. It includes only those WAL segments that packs link to.
	Stored uint64
}

// DiskUsage returns the disk usage at cluster time now. It reads no rows.
func (e *Engine) DiskUsage(now int64) DiskUsage {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	if e.db == nil {
		return DiskUsage{}
	}
	e.mu.RLock()
	live, stored := e.packs.Usage(max(now, e.stamp.Cluster))
	e.mu.RUnlock()
	m := e.db.Metrics()
	live += max(e.rowBytes(rowStaged)+e.rowBytes(rowKept), m.BlobFiles.ReferencedValueSize) // delayed messages and dead letters
	return DiskUsage{Live: live + e.rowBytes(rowKeyspace), Stored: stored + m.DiskSpaceUsage()}
}
