package store

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/storage/spill"
)

// ResetSpill replaces Spill by an empty pool. The containers of the old one must not be used again.
func (st *Store) ResetSpill() {
	if st.Spill != nil {
		st.Spill.Close()
	}
	st.Spill = spill.NewPool(spill.Config{Bytes: st.indexBudget(), Create: st.createSpillFile, Progress: &st.Progress,
		Room: st.roomForSpill, Spawn: st.Config.Spawn,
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
	return spillFile{f}, nil
}

type spillFile struct{ vfs.File }

// PunchHole implements spill.File.
func (f spillFile) PunchHole(offset, length int64) error {
	if f.Fd() == vfs.InvalidFd {
		return errors.ErrUnsupported
	}
	return punchHole(f.Fd(), offset, length)
}

// roomForSpill stops the file's growth before the store runs out of disk space, which would stop the node.
func (st *Store) roomForSpill(bytes int64) error {
	if c := &st.Config; FreeBytes(c.FS, c.Dir) < uint64(bytes+c.CheckpointDirtyBytes+memTablesMax*c.MemTableBytes) {
		return errors.New("the disk is nearly full")
	}
	return nil
}
