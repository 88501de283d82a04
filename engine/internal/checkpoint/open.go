package checkpoint

import (
	"errors"
	"fmt"

	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// OpenStore opens the store directory that the CURRENT file names, creating it on first start, and loads its checkpoint.
func OpenStore(sh *shard.Shard) error {
	o := &sh.Store.Config
	fs := o.FS
	// An earlier process may have crashed after replacing CURRENT but before syncing the directory.
	if err := errors.Join(store.MkdirSync(fs, o.Dir), store.SyncDir(fs, o.Dir)); err != nil {
		return err
	}
	gen, ok, err := store.ReadCurrent(fs, o.Dir)
	if err != nil {
		return err
	}
	if !ok {
		if gen, err = createFirst(sh); err != nil {
			return err
		}
	}
	if err := sh.Store.RemoveLeftovers(gen, true); err != nil {
		return err
	}
	if ok {
		// With a damaged manifest, opening for writing would delete the tables that it fails to list.
		st := sideStore(sh.Store.Config)
		if err := openReadOnly(st, gen); err != nil {
			return sh.Store.AsCorruption(gen, err)
		}
		closeSide(st)
	}
	if err := OpenGeneration(sh, gen); err != nil {
		return sh.Store.AsCorruption(gen, err)
	}
	return nil
}

// openReadOnly opens the database of a sideStore, provided that it has the durable checkpoint.
func openReadOnly(st *store.Store, gen uint64) (err error) {
	defer func() {
		if err != nil {
			closeSide(st)
			st.DB = nil
		}
	}()
	defer st.RecoverCorruption(&err)
	st.Gen = gen
	name := store.GenerationName(gen)
	if st.DB, err = st.OpenDB(st.Config.FS.PathJoin(st.Config.Dir, name), store.ReadOnly); err != nil {
		return fmt.Errorf("engine: opening %s: %w", name, err)
	}
	err = st.Scan(store.RowState, func(_, row []byte) error {
		s, err := store.ParseState(row)
		st.Durable.Store(&s)
		return err
	})
	if err != nil {
		return err
	}
	return st.CheckDurable()
}

// createFirst creates the first store directory (generation) and then the CURRENT file that names it. A crash in between leaves a
// generation without a checkpoint, which is reused. If a generation has a checkpoint, the missing CURRENT is reported as corruption.
func createFirst(sh *shard.Shard) (uint64, error) {
	fs := sh.Store.Config.FS
	names, err := fs.List(sh.Store.Config.Dir)
	if err != nil {
		return 0, fmt.Errorf("engine: listing %s: %w", sh.Store.Config.Dir, err)
	}
	missing := func(though string) error {
		return &store.CorruptError{File: fs.PathJoin(sh.Store.Config.Dir, store.CurrentFile), Detail: "missing, though " + though, Remedy: store.RemedyReplace}
	}
	for _, name := range names {
		if n, ok := store.GenerationNumber(name); ok && n != 1 {
			return 0, missing(name + " exists")
		}
	}
	if err := OpenGeneration(sh, 1); err != nil {
		return 0, err
	}
	if err := CloseStore(sh.Keyspace); err != nil {
		return 0, fmt.Errorf("engine: creating the store: %w", err)
	}
	if sh.Store.Durable.Load() != nil {
		return 0, missing(store.GenerationName(1) + " holds a checkpoint")
	}
	if err := store.SyncDir(fs, fs.PathJoin(sh.Store.Config.Dir, store.GenerationName(1))); err != nil {
		return 0, err
	}
	return 1, store.WriteCurrent(fs, sh.Store.Config.Dir, 1)
}

// OpenGeneration opens the store in directory number gen and loads its checkpoint.
func OpenGeneration(sh *shard.Shard, gen uint64) error {
	db, err := sh.Store.OpenDB(sh.Store.Config.FS.PathJoin(sh.Store.Config.Dir, store.GenerationName(gen)), store.ReadWrite)
	if err != nil {
		return fmt.Errorf("engine: opening %s: %w", store.GenerationName(gen), err)
	}
	sh.Store.Packs.Close()
	sh.Store.DB, sh.Store.Gen = db, gen
	sh.Store.Packs = sh.Store.NewPacks(sh.Store.Config.FS.PathJoin(sh.Store.Config.Dir, store.GenerationName(gen)))
	err = sh.Load()
	if err == nil {
		err = sh.Store.CheckDurable() // before RemoveUnlisted: if Pebble opened an older checkpoint, newer payload files are unlisted
	}
	if err == nil {
		err = sh.BuildIndexes()
	}
	if err == nil {
		err = sh.Store.KeepReturnedPacks()
	}
	if err == nil {
		err = sh.Store.Packs.RemoveUnlisted()
	}
	if err != nil {
		return errors.Join(err, CloseStore(sh.Keyspace))
	}
	if sh.Store.Config.Peers != nil && len(sh.Store.Packs.Damage.Packs()) > 0 {
		sh.Store.Config.Peers.Damaged()
	}
	return nil
}

// CloseStore closes the files of the open store.
func CloseStore(ks *keyspace.State) (err error) {
	if ks.Store.Err() != nil {
		// A read that panicked on a damaged file has leaked a reference. Pebble then panics at the end of Close, after it has released its lock.
		defer ks.Store.RecoverCorruption(&err)
	}
	ks.Compactor.Stop()
	ks.Store.Packs.Close()
	ks.Store.Spill.Close()
	ks.Rows.Close()
	return ks.Store.DB.Close()
}
