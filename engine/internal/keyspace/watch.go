package keyspace

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// missingAt marks the version of a missing key from feature level 5. The other bits are the log
// index at which it was missing.
const missingAt = 1 << 62

// WatchVersion returns the version that WATCH remembers for a key that is not a live topic.
func (ks *State) WatchVersion(name string, s kv.Stat) uint64 {
	if ks.Store.Level >= feature.Level5 && s.Kind == kv.KindNone && !s.Lapsed {
		return missingAt | ks.Store.Index
	}
	return ks.versionOf(name, s)
}

// CheckWatches returns errs.KeyChanged if a watched key has changed, and errs.Conflict if that is
// unknown because a watch is older than the record of deletions.
func (ks *State) CheckWatches(watches []proto.Watch, now int64) errs.Code {
	code := errs.OK
	for _, w := range watches {
		if ks.Store.Level < feature.Level5 || w.Version&missingAt == 0 {
			if ks.Version(w.Key, now) != w.Version {
				return errs.KeyChanged
			}
			continue
		}
		key, since := store.KeyOf(w.Key), w.Version&^missingAt
		switch s := ks.Stat(w.Key, now); {
		case s.Kind != kv.KindNone || s.Lapsed || ks.deletions.hasAfter(key.Hash(), since):
			return errs.KeyChanged
		case since < min(ks.deletions.forgotten[key.DB], ks.Store.Gone[store.AbsentBucket(w.Key)]):
			code = errs.Conflict
		}
	}
	return code
}

// BeforeFlush records the keys of a database as deleted.
func (ks *State) BeforeFlush(db int) {
	if ks.Store.Level < feature.Level5 {
		return
	}
	listed, err := ks.Writer().EachKey(db, limits.WatchFlushedKeysMax, func(key kv.Key) {
		ks.deletions.add(key.Hash(), ks.Store.Index)
	})
	store.MustRead(err)
	if !listed {
		ks.deletions.forgotten[db] = ks.Store.Index
	}
}

// Splice adds the rows of a large transaction as a layer, and records the keys that it deletes.
func (ks *State) Splice(delta *rowbuf.Staged, checksum uint64) {
	ks.Rows.Splice(delta, checksum)
	ks.Store.AllKeysChanged(1<<kv.Databases - 1)
	switch deleted := delta.DeletedKeys(); {
	case ks.Store.Level < feature.Level5:
	case len(deleted) > limits.WatchDeletionsMax:
		ks.deletions.forgetThrough(ks.Store.Index)
	default:
		for _, key := range deleted {
			ks.deletions.add(key, ks.Store.Index)
		}
	}
}

// Version returns the Raft index of the key's last change. For a missing key it is the last index
// at which any key in the same hash bucket was created or deleted.
func (ks *State) Version(name string, now int64) uint64 {
	if t := ks.Topics.ByNameAt(name, now); t != nil {
		return t.WatchVersion()
	}
	return ks.format().version(name, now)
}
