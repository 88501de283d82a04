package store

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/spill"
)

// ResetSpill replaces Spill by an empty pool. The containers of the old one must not be used again.
func (st *Store) ResetSpill() {
	if st.Spill != nil {
		st.Spill.Close()
	}
	st.Spill = spill.NewPool(spill.Config{Bytes: st.Config.IndexBytes, Create: st.createSpillFile, Progress: &st.Progress,
		WriteFailed: func(err error) {
			st.Config.Logger.Warn("cannot write the spill file; indexes stay in memory", "error", err)
		},
		ReadFailed: func(err error) { MustRead(fmt.Errorf("engine: %w; a restart rebuilds it", err)) }})
}

func (st *Store) createSpillFile() (spill.File, error) {
	fs := st.Config.FS
	path := fs.PathJoin(st.Config.Dir, "spill")
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	if err := fs.Remove(path); err != nil && !isNotExist(err) {
		return nil, errors.Join(err, f.Close())
	}
	return &spillFile{File: f, config: &st.Config}, nil
}

// spillFile stops growing before the store runs out of disk space, which would stop the node.
type spillFile struct {
	vfs.File
	config *Config
	// allowed is the size for which there was room.
	allowed int64
}

var errNoRoom = errors.New("the disk is nearly full")

// WriteAt implements spill.File.
func (f *spillFile) WriteAt(page []byte, at int64) (int, error) {
	if c := f.config; at >= f.allowed {
		size := at + 1<<20
		if FreeBytes(c.FS, c.Dir) < uint64(size-f.allowed+c.CheckpointDirtyBytes+memTablesMax*c.MemTableBytes) {
			return 0, errNoRoom
		}
		f.allowed = size
	}
	return f.File.WriteAt(page, at)
}
