package engine

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
)

// packBytes is the size at which a new pack file is started.
const packBytes = 64 << 20

// newPacks returns an empty set of packs in a generation's directory.
func (st *storeState) newPacks(dir string) *pack.Set {
	o := &st.o
	return pack.New(pack.Options{FS: o.FS, Dir: dir, Limit: uint64(o.packBytes), Log: o.Log, InLogBytes: uint64(o.InLogBytes),
		Logger: o.Logger, Spawn: o.Spawn, Fail: st.fail,
		SyncDir: func() error { return syncDir(o.FS, dir) },
		Corrupt: func(file, detail string) error {
			return &CorruptError{File: file, Detail: detail, Remedy: remedyReplace}
		}})
}

func (st *storeState) loadPack(key, row []byte) error {
	r := proto.NewReader(row)
	if v := r.Byte(); v != rowVersion {
		return rowError(rowPack, v)
	}
	number, _ := keyPart(key, 0)
	return st.packs.Load(number, r.Rest)
}

// checkpointPacks writes the list of packs to a checkpoint's batch, and removes from it the packs that have fully expired or are in rewritten.
// The caller holds mu.
func (st *storeState) checkpointPacks(batch *pebble.Batch, rewritten map[uint64]bool) (*pack.Checkpoint, error) {
	expired := max(st.stamp.Cluster/expiryUnit, st.swept) * expiryUnit
	return st.packs.Checkpoint(expired, rewritten, func(number uint64, row []byte) {
		if row == nil {
			_ = batch.Delete(st.key(rowPack, number), nil) // writing to an unindexed batch cannot fail
			return
		}
		st.put(batch, append([]byte{rowVersion}, row...), rowPack, number)
	})
}

// payload returns a block's payload, or nil if it has been deleted. at is its last known location. With disk set, all caches are bypassed.
func (ts *topicState) payload(topic, base uint64, at pack.Place, disk bool) ([]byte, error) {
	if disk {
		return ts.readPayload(topic, base, at, true)
	}
	return ts.payloads.load(topic, base, func() ([]byte, error) { return ts.readPayload(topic, base, at, false) })
}

// readPayload is payload without the cache.
func (ts *topicState) readPayload(topic, base uint64, at pack.Place, disk bool) ([]byte, error) {
	if at.Length == 0 {
		return nil, nil
	}
	return ts.readPack(topic, base, at, disk, func() (pack.Place, error) {
		v, closer, err := ts.db.Get(ts.key(rowBlock, topic, base))
		if errors.Is(err, pebble.ErrNotFound) {
			return pack.Place{}, nil
		}
		if err != nil {
			return pack.Place{}, fmt.Errorf("engine: reading a block header: %w", err)
		}
		h, err := parseBlock(topic, base, v)
		if err = errors.Join(err, closer.Close()); err != nil {
			return pack.Place{}, err
		}
		return h.at, nil
	})
}

// readPack reads the payload at a location. If that pack has since been rewritten or deleted, it calls lookup for the new location, and
// returns nil if there is none. With disk set it bypasses the caches, and damage is only returned to the caller instead of stopping the
// engine.
func (st *storeState) readPack(topic, base uint64, at pack.Place, disk bool, lookup func() (pack.Place, error)) ([]byte, error) {
	if disk {
		if err := st.flushAndEvict(at); err != nil {
			return nil, err
		}
	}
	b, err := st.packs.Read(topic, base, at)
	for errors.Is(err, pack.ErrGone) {
		old := at
		if at, err = lookup(); err != nil || at.Length == 0 {
			return nil, err
		}
		if at == old {
			err = &CorruptError{File: st.packs.Path(at.Pack), Detail: "missing", Remedy: remedyReplace}
			break
		}
		b, err = st.packs.Read(topic, base, at)
	}
	if err != nil {
		if c := (*CorruptError)(nil); errors.As(err, &c) && !disk {
			st.fail(err)
		}
		return nil, err
	}
	return b, nil
}

// flushAndEvict flushes the payload at a location to its file and evicts it from the page cache, so that the next read comes from the disk.
func (st *storeState) flushAndEvict(at pack.Place) error {
	if st.packs.Unwritten(at) {
		st.mu.Lock()
		wait := st.packs.Flush()
		st.mu.Unlock()
		if err := wait(); err != nil {
			return err
		}
	}
	err := st.packs.Evict(at)
	if errors.Is(err, pack.ErrGone) {
		return nil // the pack was rewritten; the reader will look up the new location
	}
	return err
}
