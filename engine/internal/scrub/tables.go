package scrub

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// tableScrub checks a copy of the database that is made of hard links. The copy has a fixed set of complete files, and its reads bypass
// the live database's block cache.
type tableScrub struct {
	// copy is a store of its own, so that damage does not stop the engine.
	copy *store.Store
	// dir is the copy's directory, and origin that of the live database.
	dir, origin string
	// durable is the index of the checkpoint that the copy must contain.
	durable uint64
	pace    integrity.Pace
	// stopped is the error with which pace ended the scrub.
	stopped error
}

// ScrubTables implements integrity.Store.
func (s *Store) ScrubTables(pace integrity.Pace) (err error) {
	sh := s.Shard
	config := sh.Store.Config
	config.OnFatal, config.CacheBytes = nil, 1<<20
	t := &tableScrub{copy: store.New(config), dir: sh.Store.ScrubDir(s.copies.Add(1)), pace: pace}
	defer func() { err = errors.Join(err, config.FS.RemoveAll(t.dir)) }()
	var packs *pack.Set
	sh.Store.CheckpointMu.Lock()
	err = s.reading(nil, func() error {
		if sh.Store.Installed != nil {
			return errReplaced
		}
		packs, t.durable, t.origin = sh.Store.Packs, sh.Store.DurableMeta().Index, config.FS.PathJoin(config.Dir, store.GenerationName(sh.Store.Gen))
		t.copy.Gen = sh.Store.Gen
		err := sh.Store.DB.Checkpoint(t.dir)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EIO) || errors.Is(err, io.ErrUnexpectedEOF) || pebble.IsCorruptionError(err) || record.IsInvalidRecord(err) {
			return t.damage("", err)
		}
		return err
	})
	sh.Store.CheckpointMu.Unlock()
	if err == nil {
		if err = t.run(); err != nil {
			err = errors.Join(s.reading(packs, func() error { return nil }), err)
		}
	}
	if errors.Is(err, errReplaced) {
		return nil // installing the snapshot verified its tables
	}
	return err
}

// damage returns a *store.CorruptError for an error from reading a file, unless the cause lies outside the file.
func (t *tableScrub) damage(name string, err error) error {
	if t.stopped != nil {
		return t.stopped
	}
	if errno, ok := errors.AsType[syscall.Errno](err); err == nil || ok && errno != syscall.EIO && errno != syscall.ENOENT {
		return err
	}
	return &store.CorruptError{File: t.copy.Config.FS.PathJoin(t.origin, name), Detail: err.Error(), Remedy: store.RemedyReplace}
}

func (t *tableScrub) run() error {
	files := t.copy.Config.FS
	names, err := files.List(t.dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") && !strings.HasSuffix(name, ".blob") {
			continue
		}
		f, err := files.Open(files.PathJoin(t.dir, name), vfs.SequentialReadsOption)
		if err != nil {
			return t.damage(name, err)
		}
		if info, err := f.Stat(); err == nil {
			pack.EvictFile(f, info.Size())
		}
		err = t.checkFile(name, f)
		_ = f.Close() // read only
		if err != nil {
			return t.damage(name, err)
		}
	}
	return t.damage("", t.checkDatabase())
}

// pacedFile is a file whose reads are rate-limited. Closing it does not close the file.
type pacedFile struct {
	vfs.File
	t *tableScrub
}

func (f pacedFile) ReadAt(p []byte, off int64) (int, error) {
	f.t.stopped = f.t.pace(len(p))
	if f.t.stopped != nil {
		return 0, f.t.stopped
	}
	return f.File.ReadAt(p, off)
}

func (pacedFile) Close() error { return nil }

// checkFile verifies all blocks of a table or blob file.
func (t *tableScrub) checkFile(name string, f vfs.File) (err error) {
	defer t.copy.RecoverCorruption(&err)
	readable, err := sstable.NewSimpleReadable(pacedFile{f, t})
	if err != nil {
		return err
	}
	if strings.HasSuffix(name, ".blob") {
		return store.CheckBlobFile(readable)
	}
	return checkTable(readable, store.ReaderOptions(t.copy))
}

// checkDatabase opens the copy, which checks the manifest, and looks for the durable checkpoint.
func (t *tableScrub) checkDatabase() (err error) {
	st := t.copy
	if st.DB, err = st.OpenDB(t.dir, store.ReadOnly); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, st.DB.Close()) }()
	var state store.State
	err = st.Scan(store.RowState, func(_, row []byte) (err error) {
		state, err = store.ParseState(row)
		return err
	})
	if err == nil && state.Index < t.durable {
		err = fmt.Errorf("the manifest leads to the checkpoint at index %d instead of %d", state.Index, t.durable)
	}
	return err
}
