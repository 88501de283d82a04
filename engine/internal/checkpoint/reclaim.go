package checkpoint

import (
	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Disk space is reclaimed by checkpoints: they delete expired packs, rewrite those that are mostly dead, and compact the rows of delayed
// messages. This file tells the engine's owner when a checkpoint is worth making for that alone.

// NeedsReclaim reports whether a checkpoint as of cluster time now would free disk space, and the last one is old enough.
func NeedsReclaim(ks *keyspace.State, now int64) bool {
	ks.Store.DBMu.RLock()
	defer ks.Store.DBMu.RUnlock()
	durable := ks.Store.Durable.Load()
	if ks.Store.Err() != nil || ks.Store.Exporting() {
		return false
	}
	if durable == nil {
		return ks.Store.Pressure.Load()
	}
	since, pressure := now-durable.Stamp.Cluster, ks.Store.Pressure.Load()
	if pressure && since >= store.ReclaimPressureEvery {
		return true
	}
	ks.Store.Mu.RLock()
	due := ks.Store.Packs.Unfinished() && since >= store.ReclaimEvery/10 || since >= store.ReclaimEvery && (ks.Store.Packs.Expired(now-store.ExpiryUnit) || ks.Store.Packs.ScanDue(now, pressure))
	ks.Store.Mu.RUnlock()
	return due || since >= store.ReclaimEvery && ks.Garbage(now) || since >= store.ReclaimRowsEvery && (ks.Store.AnyExpired(store.RowLargeExpiry, now) || ks.Store.AnyExpired(store.RowStagedExpiry, now))
}

// DiskUsage estimates the live and the stored bytes at cluster time now. It reads no rows.
func DiskUsage(st *store.Store, now int64) proto.DiskUsage {
	st.DBMu.RLock()
	defer st.DBMu.RUnlock()
	if st.DB == nil {
		return proto.DiskUsage{}
	}
	st.Mu.RLock()
	live, stored := st.Packs.Usage(max(now, st.Stamp.Cluster))
	st.Mu.RUnlock()
	m := st.DB.Metrics()
	live += max(st.RowBytes(store.RowStaged)+st.RowBytes(store.RowKept), m.BlobFiles.ReferencedValueSize) // add the size of the rows that hold delayed messages and dead-letter copies
	return proto.DiskUsage{Live: live + st.RowBytes(store.RowKeyspace), Stored: stored + m.DiskSpaceUsage()}
}
