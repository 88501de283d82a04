package engine

import (
	"context"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/proto"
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

// setDiskPressure implements Engine.SetDiskPressure.
func setDiskPressure(st *storeState, on bool) { st.pressure.Store(on) }

// needsReclaim implements Engine.NeedsReclaim.
func needsReclaim(ks *keyspaceState, now int64) bool {
	ks.dbMu.RLock()
	defer ks.dbMu.RUnlock()
	durable := ks.durable.Load()
	if ks.Err() != nil || ks.exporting() {
		return false
	}
	if durable == nil {
		return ks.pressure.Load()
	}
	since, pressure := now-durable.stamp.Cluster, ks.pressure.Load()
	if pressure && since >= reclaimPressureEvery {
		return true
	}
	ks.mu.RLock()
	due := ks.packs.Unfinished() && since >= reclaimEvery/10 || since >= reclaimEvery && (ks.packs.Expired(now-expiryUnit) || ks.packs.ScanDue(now, pressure))
	ks.mu.RUnlock()
	return due || since >= reclaimEvery && ks.keyspaceGarbage(now) || since >= reclaimRowsEvery && (ks.anyExpired(rowLargeExpiry, now) || ks.anyExpired(rowStagedExpiry, now))
}

// anyExpired reports whether an expiry index has a row that is due at now. It returns true on a read error, which the checkpoint then
// reports.
func (st *storeState) anyExpired(kind byte, now int64) bool {
	it, err := st.db.NewIter(&pebble.IterOptions{LowerBound: st.key(kind), UpperBound: st.key(kind, uint64(now/expiryUnit))})
	if err != nil {
		return true
	}
	found := it.First()
	return it.Close() != nil || found
}

// compactStaged compacts the rows of delayed payloads if most of their disk space is garbage. An idle Pebble would not, because the values
// are in blob files and the tables with the tombstones are tiny. It runs after a checkpoint, with cpMu and dbMu held.
func (dq *delayState) compactStaged() (err error) {
	if !dq.stagedPurged && dq.stagedDeleted <= dq.stagedRowCount/4 {
		return nil
	}
	defer dq.recoverCorruption(&err)
	stored := max(dq.rowBytes(rowStaged), dq.db.Metrics().BlobFiles.ReferencedValueSize)
	if stored < uint64(dq.o.packBytes)/4 {
		return nil
	}
	it, err := dq.rowIter(rowStaged)
	if err != nil {
		return err
	}
	dq.stagedRowCount, dq.stagedDeleted, dq.stagedPurged = 0, 0, false
	live := uint64(0)
	for it.First(); it.Valid(); it.Next() {
		value := it.LazyValue()
		live += uint64(len(it.Key()) + value.Len())
		dq.stagedRowCount++
	}
	if err := it.Close(); err != nil || stored <= 2*live || live > roomOn(dq.o.FS, dq.o.Dir)/2 {
		return err
	}
	return dq.db.Compact(context.Background(), dq.key(rowStaged), dq.keyEnd(rowStaged), false)
}

// rowBytes estimates the disk space of a kind of rows. It undercounts values in blob files, which Pebble apportions by the size of their keys.
func (st *storeState) rowBytes(kind byte) uint64 {
	bytes, _ := st.db.EstimateDiskUsage(st.key(kind), st.keyEnd(kind)) // it fails only for an inverted range
	return bytes
}

// diskUsage implements Engine.DiskUsage.
func diskUsage(st *storeState, now int64) proto.DiskUsage {
	st.dbMu.RLock()
	defer st.dbMu.RUnlock()
	if st.db == nil {
		return proto.DiskUsage{}
	}
	st.mu.RLock()
	live, stored := st.packs.Usage(max(now, st.stamp.Cluster))
	st.mu.RUnlock()
	m := st.db.Metrics()
	live += max(st.rowBytes(rowStaged)+st.rowBytes(rowKept), m.BlobFiles.ReferencedValueSize) // delayed messages and dead letters
	return proto.DiskUsage{Live: live + st.rowBytes(rowKeyspace), Stored: stored + m.DiskSpaceUsage()}
}
