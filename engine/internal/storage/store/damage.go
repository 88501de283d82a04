package store

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/pack"
)

// readPatchBytes limits the memory of the intact payloads that reads fetched from other nodes, which are kept until their damaged payload
// files are repaired.
const readPatchBytes = 32 << 20

// PackDamage returns a description if err, from reading a payload file, means that the file is
// corrupt, missing or unreadable. That calls for a repair, and is no proof of a loss. It returns ""
// for other errors.
func PackDamage(err error) string {
	if c, ok := errors.AsType[*CorruptError](err); ok {
		return c.Detail
	}
	switch {
	case errors.Is(err, pack.ErrGone):
		return "missing"
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.ENOMEM):
		return "" // the cause is not in the file
	case errors.Is(err, syscall.EIO), errors.Is(err, pack.ErrIO):
		return err.Error()
	}
	return ""
}

// MarkDamaged records damage in a payload file and asks for its repair.
func (st *Store) MarkDamaged(number uint64, detail string) {
	if !st.Packs.Damage.Mark(number, detail) {
		return
	}
	st.Config.Logger.Error("a pack is damaged or unreadable", "file", st.Packs.Path(number), "damage", detail)
	if st.Config.Peers != nil {
		st.Config.Peers.Damaged()
	}
}

// unavailableError is a *CorruptError that matches integrity.ErrUnavailable.
type unavailableError struct{ *CorruptError }

func (e unavailableError) Unwrap() []error { return []error{e.CorruptError, integrity.ErrUnavailable} }

// fetchPayload returns another node's copy of a damaged payload. A failure does not stop the engine, unless the caller cannot go on without
// the payload.
func (st *Store) fetchPayload(id integrity.PayloadID, at pack.Location, detail string) ([]byte, error) {
	if patch, ok := st.Packs.Damage.Patch(at); ok {
		return patch.Payload, nil
	}
	st.MarkDamaged(at.Pack, detail)
	c, err := st.Config.Peers.Fetch(id, func([]byte) bool { return true })
	if err != nil {
		return nil, unavailableError{&CorruptError{File: st.Packs.Path(at.Pack), Detail: fmt.Sprintf("%s, and fetching it failed: %v", detail, err)}}
	}
	st.Packs.Damage.AddPatch(at, pack.Patch(c), readPatchBytes)
	return c.Payload, nil
}

// CheckMarkers returns the paths of CURRENT and DURABLE if they differ from the state in memory. With repair, it rewrites them. The caller
// holds CheckpointMu.
func (st *Store) CheckMarkers(repair bool) (damaged []string, err error) {
	fs, dir := st.Config.FS, st.Config.Dir
	if st.Installed != nil {
		return nil, nil // a snapshot was installed, so the CURRENT file rightly names a store directory that is not open yet
	}
	if text, err := readFile(fs, fs.PathJoin(dir, CurrentFile)); err != nil && !isNotExist(err) && !errors.Is(err, syscall.EIO) {
		return nil, err
	} else if text != GenerationName(st.Gen)+"\n" {
		damaged = append(damaged, fs.PathJoin(dir, CurrentFile))
		if repair {
			if err := WriteCurrent(fs, dir, st.Gen); err != nil {
				return nil, err
			}
		}
	}
	if err = st.CheckDurable(); PackDamage(err) == "" {
		return damaged, err
	}
	damaged = append(damaged, fs.PathJoin(dir, durableFile))
	if !repair {
		return damaged, nil
	}
	s := st.Durable.Load()
	if s == nil {
		s = &State{}
	}
	return damaged, st.WriteDurable(s)
}

// ScrubDir returns a directory for a scrub's temporary copy of the database. Leftovers are removed at the next start.
func (st *Store) ScrubDir(n uint64) string {
	return st.Config.FS.PathJoin(st.Config.Dir, fmt.Sprintf("%sscrub-%d", exportPrefix, n))
}

// IndexDir is like ScrubDir, for the temporary index of a damaged store's payloads.
func (st *Store) IndexDir(n int) string {
	return st.Config.FS.PathJoin(st.Config.Dir, fmt.Sprintf("%sindex-%d", exportPrefix, n))
}

// ProbeDisk writes and deletes a file, and so blocks while the disk hangs. A disk that returns an error does not hang.
func (st *Store) ProbeDisk() {
	fs := st.Config.FS
	name := fs.PathJoin(st.Config.Dir, exportPrefix+"probe")
	if f, err := fs.Create(name, vfs.WriteCategoryUnspecified); err == nil {
		_ = errors.Join(f.Sync(), f.Close(), fs.Remove(name)) // the next start deletes what is left
	}
}

// AppliedSeen returns, without waiting for Apply, an index up to which all rows and payloads are readable.
func (st *Store) AppliedSeen() uint64 { return st.indexSeen.Load() }
