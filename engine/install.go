package engine

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
)

// Install receives a checkpoint from another node into a new generation beside the one in use.
type Install struct {
	sh   *shardState
	gen  uint64
	dir  string
	done bool
}

// beginInstall implements Engine.BeginInstall.
func beginInstall(sh *shardState) (*Install, error) {
	sh.cpMu.Lock()
	defer sh.cpMu.Unlock()
	if err := sh.Err(); err != nil {
		return nil, err
	}
	if sh.installed != nil {
		return nil, errors.New("engine: an installed snapshot has not been opened yet")
	}
	if err := sh.removeGenerations(sh.gen); err != nil {
		return nil, err
	}
	in := &Install{sh: sh, gen: sh.gen + 1}
	in.dir = sh.o.FS.PathJoin(sh.o.Dir, generationName(in.gen))
	if err := mkdirSync(sh.o.FS, in.dir); err != nil {
		return nil, err
	}
	return in, nil
}

func (st *storeState) removeGenerations(keep uint64) error {
	names, err := st.o.FS.List(st.o.Dir)
	if err != nil {
		return fmt.Errorf("engine: listing %s: %w", st.o.Dir, err)
	}
	for _, name := range names {
		if n, ok := generationNumber(name); ok && n != keep {
			if err := st.o.FS.RemoveAll(st.o.FS.PathJoin(st.o.Dir, name)); err != nil {
				return fmt.Errorf("engine: removing %s: %w", name, err)
			}
		}
	}
	return nil
}

// Create creates a file of the new generation. Closing it syncs it.
func (in *Install) Create(name string) (io.WriteCloser, error) {
	fs := in.sh.o.FS
	if in.done {
		return nil, errors.New("engine: the install has ended")
	}
	if name == "" || name == "." || name == ".." || fs.PathBase(name) != name || strings.ContainsAny(name, `/\`) || strings.ContainsRune(name, 0) {
		return nil, fmt.Errorf("engine: %q is not a file name", name)
	}
	f, err := fs.Create(fs.PathJoin(in.dir, name), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("engine: creating %s: %w", name, err)
	}
	return syncedFile{f}, nil
}

type syncedFile struct{ vfs.File }

// Close implements io.Closer.
func (f syncedFile) Close() error { return errors.Join(f.Sync(), f.File.Close()) }

// Commit verifies all checksums of the new generation and that it is checkpoint m, syncs it, and points CURRENT to it. From then on it
// is the engine's state, even after a crash. Reopen loads it.
func (in *Install) Commit(m proto.Meta) error {
	sh := in.sh
	sh.cpMu.Lock()
	defer sh.cpMu.Unlock()
	if in.done {
		return errors.New("engine: the install has ended")
	}
	s, err := in.verify(m)
	if err != nil {
		return err
	}
	fs := sh.o.FS
	if err := syncDir(fs, in.dir); err != nil {
		return err
	}
	if err := writeCurrent(fs, sh.o.Dir, in.gen); err != nil {
		if gen, ok, unread := readCurrent(fs, sh.o.Dir); unread != nil || !ok || gen != sh.gen {
			in.done = true // Abort must not remove a generation that CURRENT may point to
			sh.fail(err)   // it is unknown which generation a restart would open
		}
		return err
	}
	in.done = true
	sh.installed = s
	sh.durable.Store(s)
	return nil
}

// verify opens the new generation for reading and reads every row of it.
func (in *Install) verify(m proto.Meta) (*state, error) {
	v := newShard(in.sh.o)
	v.o.OnFatal = nil
	db, err := pebble.Open(in.dir, v.pebbleOptions(true))
	if err != nil {
		return nil, fmt.Errorf("engine: opening the received snapshot: %w", err)
	}
	v.db = db
	var s *state
	v.gen = in.gen
	v.packs = v.newPacks(in.dir)
	check := func() (err error) {
		defer v.recoverCorruption(&err)
		if err := v.load(); err != nil {
			return err
		}
		if s = v.durable.Load(); s == nil || s.index != m.Index || s.term != m.Term {
			return fmt.Errorf("the received snapshot is not the checkpoint of entry %d, term %d", m.Index, m.Term)
		}
		it, err := db.NewIter(nil)
		if err != nil {
			return err
		}
		for it.First(); it.Valid(); it.Next() {
			if _, err := it.ValueAndErr(); err != nil {
				return errors.Join(err, it.Close())
			}
		}
		if err := errors.Join(it.Error(), it.Close()); err != nil {
			return err
		}
		err = v.Topics.eachStored(func(b *block) error {
			if b.index > s.index {
				return nil // written after the checkpoint; replay rewrites it
			}
			_, err := v.packs.Read(b.topic, b.base, b.at)
			return err
		})
		if err == nil {
			err = v.Uploads.eachPart(func(key []byte, index uint64, at pack.Place) error {
				if index > s.index {
					return nil // written after the checkpoint; replay rewrites it
				}
				topic, _ := keyPart(key, 0)
				upload, _ := keyPart(key, 1)
				_, err := v.packs.Read(topic, upload, at)
				return err
			})
		}
		return errors.Join(err, v.Err())
	}
	if err := errors.Join(check(), closeStore(v.Keyspace)); err != nil {
		return nil, fmt.Errorf("engine: verifying the received snapshot: %w", err)
	}
	return s, nil
}

// Abort drops the new generation. After Commit it does nothing.
func (in *Install) Abort() error {
	sh := in.sh
	sh.cpMu.Lock()
	defer sh.cpMu.Unlock()
	if in.done {
		return nil
	}
	in.done = true
	if err := sh.o.FS.RemoveAll(in.dir); err != nil {
		return fmt.Errorf("engine: removing an aborted install: %w", err)
	}
	return nil
}

// Reopen closes the current generation and opens the one that Install.Commit switched to. It must not run concurrently with Apply.
func (e *Engine) Reopen() error {
	e.shard.cpMu.Lock()
	defer e.shard.cpMu.Unlock()
	gen, ok, err := readCurrent(e.shard.o.FS, e.shard.o.Dir)
	if err != nil {
		return err
	}
	if !ok {
		return &CorruptError{File: e.shard.o.FS.PathJoin(e.shard.o.Dir, currentFile), Detail: "missing", Remedy: remedyReplace}
	}
	e.shard.dbMu.Lock()
	defer e.shard.dbMu.Unlock()
	e.shard.mu.Lock()
	defer e.shard.mu.Unlock()
	e.speculations.invalidate(nil)
	if e.shard.db != nil {
		if err := closeStore(e.shard.Keyspace); err != nil {
			e.shard.o.Logger.Warn("closing the replaced state", "error", err)
		}
		e.shard.db = nil
	}
	if err := openGeneration(e.shard, gen); err != nil {
		e.shard.fail(err)
		return err
	}
	e.shard.installed = nil
	return e.shard.removeGenerations(gen)
}
