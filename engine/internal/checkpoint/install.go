package checkpoint

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/engine/proto"
)

// Install receives a checkpoint from another node into a new store directory (a generation) beside the one in use.
type Install struct {
	sh   *shard.Shard
	gen  uint64
	dir  string
	done bool
}

// BeginInstall creates an empty store directory (a generation) to receive a snapshot, and removes the remains of an earlier install.
func BeginInstall(sh *shard.Shard) (*Install, error) {
	sh.Store.CheckpointMu.Lock()
	defer sh.Store.CheckpointMu.Unlock()
	if err := sh.Store.Err(); err != nil {
		return nil, err
	}
	if sh.Store.Installed != nil {
		return nil, errors.New("engine: an installed snapshot has not been opened yet")
	}
	if err := sh.Store.RemoveLeftovers(sh.Store.Gen, false); err != nil {
		return nil, err
	}
	in := &Install{sh: sh, gen: sh.Store.Gen + 1}
	in.dir = sh.Store.Config.FS.PathJoin(sh.Store.Config.Dir, store.GenerationName(in.gen))
	if err := store.MkdirSync(sh.Store.Config.FS, in.dir); err != nil {
		return nil, err
	}
	return in, nil
}

// Create creates a file in the store directory that receives the snapshot. Closing it syncs it.
func (in *Install) Create(name string) (io.WriteCloser, error) {
	fs := in.sh.Store.Config.FS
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

// Commit verifies all checksums of the received snapshot and that it is checkpoint m, syncs it, and points the CURRENT file to its
// directory. From then on it is the engine's state, even after a crash. Reopen loads it.
func (in *Install) Commit(m proto.Meta) error {
	sh := in.sh
	sh.Store.CheckpointMu.Lock()
	defer sh.Store.CheckpointMu.Unlock()
	if in.done {
		return errors.New("engine: the install has ended")
	}
	return in.commit(m, nil, func(int64) {})
}

// CommitRows is Commit for the files of an ExportRows. It first gathers their payloads.
func CommitRows(in *Install, m proto.Meta, sources integrity.Sources) (integrity.Transfer, error) {
	sh := in.sh
	sh.Store.CheckpointMu.Lock()
	defer sh.Store.CheckpointMu.Unlock()
	if in.done {
		return integrity.Transfer{}, errors.New("engine: the install has ended")
	}
	stopKeepAlive := keepAlive(sh.Store, sources)
	defer stopKeepAlive()
	// Only a checkpoint's payloads are durable, and so can be reused.
	if sh.Store.AppliedSeen() > sh.Store.DurableMeta().Index {
		if _, err := checkpointLocked(sh); err != nil {
			return integrity.Transfer{}, err
		}
	}
	if err := sh.Store.Err(); err != nil {
		return integrity.Transfer{}, err
	}
	var rowBytes int64
	if sources.AskRows != nil {
		var err error
		if rowBytes, err = pullRows(in, sources); err != nil {
			return integrity.Transfer{}, err
		}
	}
	g, err := gather(in, m, sources)
	if err != nil {
		return integrity.Transfer{}, fmt.Errorf("engine: gathering the snapshot's payloads: %w", err)
	}
	stopKeepAlive() // the verification needs nothing from the sender
	g.RowBytes = rowBytes
	gathered := func(at pack.Location) bool { return g.linked[at.Pack] || at.IsPlaceholder() }
	return g.Transfer, in.commit(m, gathered, func(read int64) { sources.Report(progress.Verify, read, g.FetchedBytes) })
}

// commit verifies and activates the new generation. The caller holds CheckpointMu.
func (in *Install) commit(m proto.Meta, gathered func(pack.Location) bool, report func(read int64)) error {
	sh := in.sh
	s, err := verify(sh.Store.Config, in.dir, in.gen, m, gathered, report)
	if err != nil {
		return fmt.Errorf("engine: verifying the received snapshot: %w", err)
	}
	fs := sh.Store.Config.FS
	if err := store.SyncDir(fs, in.dir); err != nil {
		return err
	}
	if err := store.WriteCurrent(fs, sh.Store.Config.Dir, in.gen); err != nil {
		if gen, ok, unread := store.ReadCurrent(fs, sh.Store.Config.Dir); unread != nil || !ok || gen != sh.Store.Gen {
			in.done = true     // Abort must not remove a store directory that the CURRENT file may name
			sh.Store.Fail(err) // it is unknown whether a restart would open the old store or the new one
		}
		return err
	}
	in.done = true
	sh.Store.Installed = s
	sh.Store.Durable.Store(s)
	return nil
}

// loadReceived loads a received checkpoint, which must be m, with the first of its windows.
func loadReceived(v *shard.Shard, m proto.Meta) (windows []store.Window, err error) {
	defer v.Store.RecoverCorruption(&err)
	v.Store.Window = &store.Window{To: 1} // no topic yet
	if err := v.Load(); err != nil {
		return nil, err
	}
	if s := v.Store.Durable.Load(); s == nil || s.Index != m.Index || s.Term != m.Term {
		return nil, fmt.Errorf("the store is not the checkpoint of entry %d, term %d", m.Index, m.Term)
	}
	if windows, err = v.Store.Windows(int(v.Store.Config.IndexBytes)); err != nil {
		return nil, err
	}
	return windows, v.LoadWindow(windows[0])
}

// verify opens the checkpoint in dir read-only and reads every row and payload. gathered, if not
// nil, selects the locations that gather has reused or knows to be unreadable. report gets the bytes of the
// payloads read so far.
func verify(config store.Config, dir string, gen uint64, m proto.Meta, gathered func(pack.Location) bool,
	report func(read int64)) (*store.State, error) {
	v := shard.On(sideStore(config))
	if gathered != nil {
		v.Store.Config.Peers = integrity.Alone{}
	}
	db, err := v.Store.OpenDB(dir, store.ReadOnly)
	if err != nil {
		return nil, fmt.Errorf("opening the store: %w", err)
	}
	v.Store.DB = db
	var s *store.State
	v.Store.Gen = gen
	v.Store.Packs = v.Store.NewPacks(dir)
	check := func() (err error) {
		defer v.Store.RecoverCorruption(&err)
		windows, err := loadReceived(v, m)
		for i := 0; i < len(windows) && err == nil; i++ {
			err = v.LoadWindow(windows[i])
		}
		if err != nil {
			return err
		}
		s = v.Store.Durable.Load()
		if err := v.Store.ScanRange(nil, nil, func(_, _ []byte) error { return nil }); err != nil {
			return err
		}
		ahead := v.Store.Packs.NewReadAhead()
		var bytes int64
		read := func(topic, base uint64, at pack.Location) error {
			if gathered != nil && gathered(at) {
				return nil
			}
			bytes += int64(at.Length)
			report(bytes)
			_, err := ahead.Read(topic, base, at)
			return err
		}
		err = v.Topics.EachStored(func(b *block.Block) error {
			if b.Index > s.Index {
				return nil // this row was written after the checkpoint; log replay rewrites it
			}
			return read(b.Topic, b.Base, b.At)
		})
		if err == nil {
			err = v.Uploads.EachPart(func(key []byte, index uint64, at pack.Location) error {
				if index > s.Index {
					return nil // this row was written after the checkpoint; log replay rewrites it
				}
				topic, _ := store.KeyPart(key, 0)
				upload, _ := store.KeyPart(key, 1)
				return read(topic, upload, at)
			})
		}
		return err
	}
	if err := errors.Join(check(), v.Store.Err(), CloseStore(v.Keyspace)); err != nil {
		return nil, err
	}
	return s, nil
}

// Abort deletes the partly received snapshot. After Commit it does nothing.
func (in *Install) Abort() error {
	sh := in.sh
	sh.Store.CheckpointMu.Lock()
	defer sh.Store.CheckpointMu.Unlock()
	if in.done {
		return nil
	}
	in.done = true
	if err := sh.Store.Config.FS.RemoveAll(in.dir); err != nil {
		return fmt.Errorf("engine: removing an aborted install: %w", err)
	}
	return nil
}
