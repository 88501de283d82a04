package checkpoint

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/rowsync"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// sideStore returns a store, without a database yet, whose failure does not stop the engine.
func sideStore(config store.Config) *store.Store {
	config.OnFatal, config.Peers, config.CacheBytes = nil, nil, 8<<20
	config.IndexBytes, config.ResidentSlots = min(config.IndexBytes, 8<<20), min(config.ResidentSlots, store.ResidentSlots(0))
	return store.New(config)
}

// closeSide closes the database of a sideStore, if it has one.
func closeSide(st *store.Store) {
	if st.DB != nil {
		defer st.RecoverCorruption(new(error)) // see CloseStore
		_ = st.DB.Close()                      // anything that matters has been flushed
	}
}

// SupplyRows answers a request for rows of an open ExportRows.
func SupplyRows(sh *shard.Shard, request []byte) (response []byte, err error) {
	st := sideStore(sh.Store.Config)
	defer closeSide(st)
	defer st.RecoverCorruption(&err)
	if st.DB, err = st.OpenDB(sh.Store.ExportDir(), store.ReadOnly); err != nil {
		return nil, err
	}
	return rowsync.Serve(st.DB, request)
}

// pullRows gives an install that has received no files its database: hard links to this node's
// tables, and above them the rows in which the sender differs. The caller holds CheckpointMu.
func pullRows(in *Install, sources integrity.Sources) (fetched int64, err error) {
	st := sideStore(in.sh.Store.Config)
	defer func() {
		if _, short := errors.AsType[*integrity.RoomError](err); err != nil && !short {
			err = fmt.Errorf("engine: updating this node's rows: %s", err.Error()) // not the snapshot's corruption
		}
	}()
	defer closeSide(st)
	defer st.RecoverCorruption(&err)
	if err := linkTables(in, sources.Donors); err != nil {
		return 0, err
	}
	// Compactions would copy the shared tables.
	if st.DB, err = st.OpenDB(in.dir, store.NoCompactions); err != nil {
		return 0, err
	}
	if fetched, err = rowsync.Pull(st.DB, sources.AskRows, sources.Room()); err != nil {
		return 0, err
	}
	return fetched, st.Flush()
}

// linkTables copies the open database into the install or, if it is empty, that of the last donor.
func linkTables(in *Install, donors []string) error {
	fs := in.sh.Store.Config.FS
	if in.sh.Store.DurableMeta().Index > 0 || len(donors) == 0 {
		return cmp.Or(fs.RemoveAll(in.dir), in.sh.Store.DB.Checkpoint(in.dir))
	}
	gen, _, err := store.ReadCurrent(fs, donors[len(donors)-1])
	if err != nil {
		return err
	}
	dir := fs.PathJoin(donors[len(donors)-1], store.GenerationName(gen))
	names, err := fs.List(dir)
	for i := 0; i < len(names) && err == nil; i++ {
		from, to := fs.PathJoin(dir, names[i]), fs.PathJoin(in.dir, names[i])
		if strings.HasSuffix(from, ".sst") || strings.HasSuffix(from, ".blob") {
			err = fs.Link(from, to)
		} else if _, isPack := pack.Number(names[i]); !isPack {
			err = vfs.Copy(fs, from, to)
		}
	}
	return err
}
