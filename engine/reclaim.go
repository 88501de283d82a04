package engine

import (
	"context"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// setDiskPressure implements Engine.SetDiskPressure.
func setDiskPressure(st *store.Store, on bool) { st.Pressure.Store(on) }

// needsReclaim implements Engine.NeedsReclaim.
func needsReclaim(ks *keyspaceState, now int64) bool {
	ks.DBMu.RLock()
	defer ks.DBMu.RUnlock()
	durable := ks.Durable.Load()
	if ks.Err() != nil || ks.Exporting() {
		return false
	}
	if durable == nil {
		return ks.Pressure.Load()
	}
	since, pressure := now-durable.Stamp.Cluster, ks.Pressure.Load()
	if pressure && since >= store.ReclaimPressureEvery {
		return true
	}
	ks.Mu.RLock()
	due := ks.Packs.Unfinished() && since >= store.ReclaimEvery/10 || since >= store.ReclaimEvery && (ks.Packs.Expired(now-store.ExpiryUnit) || ks.Packs.ScanDue(now, pressure))
	ks.Mu.RUnlock()
	return due || since >= store.ReclaimEvery && ks.keyspaceGarbage(now) || since >= store.ReclaimRowsEvery && (ks.AnyExpired(store.RowLargeExpiry, now) || ks.AnyExpired(store.RowStagedExpiry, now))
}

// compactStaged compacts the rows of delayed payloads if most of their disk space is garbage. An idle Pebble would not, because the values
// are in blob files and the tables with the tombstones are tiny. It runs after a checkpoint, with CheckpointMu and DBMu held.
func (dq *delayState) compactStaged() (err error) {
	if !dq.stagedPurged && dq.stagedDeleted <= dq.stagedRowCount/4 {
		return nil
	}
	defer dq.RecoverCorruption(&err)
	stored := max(dq.RowBytes(store.RowStaged), dq.DB.Metrics().BlobFiles.ReferencedValueSize)
	if stored < uint64(dq.Config.PackBytes)/4 {
		return nil
	}
	it, err := dq.RowIter(store.RowStaged)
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
	if err := it.Close(); err != nil || stored <= 2*live || live > store.FreeBytes(dq.Config.FS, dq.Config.Dir)/2 {
		return err
	}
	return dq.DB.Compact(context.Background(), dq.Key(store.RowStaged), dq.KeyEnd(store.RowStaged), false)
}

// diskUsage implements Engine.DiskUsage.
func diskUsage(st *store.Store, now int64) proto.DiskUsage {
	st.DBMu.RLock()
	defer st.DBMu.RUnlock()
	if st.DB == nil {
		return proto.DiskUsage{}
	}
	st.Mu.RLock()
	live, stored := st.Packs.Usage(max(now, st.Stamp.Cluster))
	st.Mu.RUnlock()
	m := st.DB.Metrics()
	live += max(st.RowBytes(store.RowStaged)+st.RowBytes(store.RowKept), m.BlobFiles.ReferencedValueSize) // delayed messages and dead letters
	return proto.DiskUsage{Live: live + st.RowBytes(store.RowKeyspace), Stored: stored + m.DiskSpaceUsage()}
}
