package store

import (
	"errors"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/proto"
)

// PackBytes is the size at which a new pack file is started.
const PackBytes = 64 << 20

// NewPacks returns an empty set of payload files (packs) in a store directory.
func (st *Store) NewPacks(dir string) *pack.Set {
	o := &st.Config
	return pack.New(pack.Options{FS: &writebackFS{FS: o.FS, writes: &st.Progress}, Dir: dir, Limit: uint64(o.PackBytes), Log: o.Log, InLogBytes: uint64(o.InLogBytes),
		Gate: st.Reads, Logger: o.Logger, Spawn: o.Spawn, Fail: st.Fail, Repairs: o.Peers != nil,
		SyncDir: func() error { return SyncDir(o.FS, dir) },
		Corrupt: func(file, detail string) error {
			return &CorruptError{File: file, Detail: detail, Remedy: remedyPack}
		}})
}

// LoadPack registers the payload file (pack) that a checkpoint row lists.
func (st *Store) LoadPack(key, row []byte) error {
	r := proto.NewReader(row)
	if v := r.Byte(); v != RowVersion {
		return RowError(RowPack, v)
	}
	number, _ := KeyPart(key, 0)
	return st.Packs.Load(number, r.Rest)
}

// CheckpointPacks writes the list of payload files to a checkpoint's batch, and removes from it the packs that have expired by
// a tick of the expiry index or are in rewritten. The caller holds Mu.
func (st *Store) CheckpointPacks(batch lsm.Batch, tick int64, rewritten map[uint64]bool) (*pack.Checkpoint, error) {
	return st.Packs.Checkpoint(tick*ExpiryUnit, rewritten, func(number uint64, row []byte) {
		if row == nil {
			_ = batch.Delete(st.Key(RowPack, number), nil) // writing to an unindexed batch cannot fail
			return
		}
		st.Put(batch, append([]byte{RowVersion}, row...), RowPack, number)
	})
}

// ReadPack reads the payload at a location. If that payload file has since been rewritten or deleted, it calls lookup for the new location, and
// returns nil if there is none. With disk set it bypasses the caches, and damage is only returned to the caller instead of stopping the
// engine.
//
// With Config.Peers, damage never stops the engine here: the pack is marked for repair and, unless disk is set, the payload is fetched.
func (st *Store) ReadPack(id integrity.PayloadID, at pack.Location, disk bool, lookup func() (pack.Location, error)) ([]byte, error) {
	if disk {
		if err := st.flushAndEvict(at); err != nil {
			return nil, err
		}
	}
	b, err := st.Packs.Read(id.Topic, id.Base, at)
	for errors.Is(err, pack.ErrGone) {
		old := at
		if at, err = lookup(); err != nil || at.Length == 0 {
			return nil, err
		}
		if at == old {
			err = &CorruptError{File: st.Packs.Path(at.Pack), Detail: "missing", Remedy: remedyPack}
			break
		}
		b, err = st.Packs.Read(id.Topic, id.Base, at)
	}
	if err != nil {
		if detail := PackDamage(err); detail != "" && st.Config.Peers != nil {
			if !disk {
				return st.fetchPayload(id, at, detail)
			}
			st.MarkDamaged(at.Pack, detail)
			return nil, &CorruptError{File: st.Packs.Path(at.Pack), Detail: detail, Remedy: "the node is repairing it"}
		}
		st.logReadError(st.Packs.Path(at.Pack), err)
		if c := (*CorruptError)(nil); errors.As(err, &c) && !disk {
			st.Fail(err)
		}
		return nil, err
	}
	return b, nil
}

// flushAndEvict flushes the payload at a location to its file and evicts it from the page cache, so that the next read comes from the disk.
func (st *Store) flushAndEvict(at pack.Location) error {
	if st.Packs.Unwritten(at) {
		st.Mu.Lock()
		wait := st.Packs.Flush()
		st.Mu.Unlock()
		if err := wait(); err != nil {
			return err
		}
	}
	err := st.Packs.Evict(at)
	if errors.Is(err, pack.ErrGone) {
		return nil // the pack was rewritten; the reader will look up the new location
	}
	return err
}

// Log is the part of the write-ahead log that lets payloads stay in its segment files instead of being copied. Each method is called
// by one goroutine at a time, but the two may run concurrently with each other.
type Log interface {
	// Link returns the segment and file offset of the data of the entry being applied, which is already on disk. Unless that segment is
	// have (0 for none), Link also hard-links its file to the path link. The file's content is preserved while the link exists.
	Link(index, have uint64, link string) (segment uint64, offset int64, err error)
	// Recycle removes a link created by Link. The log may reuse the file once it has no other links.
	Recycle(name string) error
}
