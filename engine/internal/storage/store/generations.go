package store

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Names in the engine's directory.
const (
	CurrentFile      = "CURRENT"
	durableFile      = "DURABLE"
	GenerationPrefix = "gen-"
	exportPrefix     = "export-"
)

// GenerationName returns the directory name of generation n of the store. Each installed snapshot starts a new generation.
func GenerationName(n uint64) string { return fmt.Sprintf("%s%06d", GenerationPrefix, n) }

// GenerationNumber is the inverse of GenerationName. It reports false for any other name.
func GenerationNumber(name string) (uint64, bool) {
	n, err := strconv.ParseUint(strings.TrimPrefix(name, GenerationPrefix), 10, 64)
	return n, err == nil && GenerationName(n) == name
}

// WriteDurable records the last checkpoint in the DURABLE file. Pebble treats a damaged manifest as truncated and silently opens an older
// state; CheckDurable uses this file to detect that.
func (st *Store) WriteDurable(s *State) error {
	line := fmt.Sprintf("%s %d %d", GenerationName(st.Gen), s.Index, s.Term)
	return writeFile(st.Config.FS, st.Config.Dir, durableFile, fmt.Sprintf("%s %016x\n", line, xxhash.Sum64String(line)))
}

// CheckDurable returns a *CorruptError if the DURABLE file is damaged, or names a later checkpoint than the one loaded. Pebble opens an
// older state without an error when its manifest is damaged.
func (st *Store) CheckDurable() error {
	path := st.Config.FS.PathJoin(st.Config.Dir, durableFile)
	text, err := readFile(st.Config.FS, path)
	if isNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	var gen string
	var index, term, sum uint64
	n, err := fmt.Sscanf(text, "%s %d %d %x\n", &gen, &index, &term, &sum)
	line := fmt.Sprintf("%s %d %d", gen, index, term)
	if n != 4 || err != nil || text != fmt.Sprintf("%s %016x\n", line, xxhash.Sum64String(line)) {
		return &CorruptError{File: path, Detail: fmt.Sprintf("holds %q", text), Remedy: RemedyReplace}
	}
	if have := st.DurableMeta().Index; gen == GenerationName(st.Gen) && have < index {
		return &CorruptError{File: st.Config.FS.PathJoin(st.Config.Dir, gen), Detail: fmt.Sprintf("has the checkpoint at index %d, but a later one at index %d was written", have, index), Remedy: RemedyReplace}
	}
	return nil
}

// RemoveLeftovers deletes all store directories (generations) except number keep and, if exports is set, all exported checkpoints.
func (st *Store) RemoveLeftovers(keep uint64, exports bool) error {
	names, err := st.Config.FS.List(st.Config.Dir)
	if err != nil {
		return fmt.Errorf("engine: listing %s: %w", st.Config.Dir, err)
	}
	for _, name := range names {
		if n, ok := GenerationNumber(name); ok && n != keep || exports && strings.HasPrefix(name, exportPrefix) {
			st.Config.Logger.Info("removing a replaced store, or the remains of a snapshot install or export", "name", name)
			if err := st.Config.FS.RemoveAll(st.Config.FS.PathJoin(st.Config.Dir, name)); err != nil {
				return fmt.Errorf("engine: removing %s: %w", name, err)
			}
		}
	}
	return nil
}

// ReadCurrent returns the number of the store directory that the CURRENT file names; ok is false if that file is missing.
func ReadCurrent(fs vfs.FS, dir string) (gen uint64, ok bool, err error) {
	path := fs.PathJoin(dir, CurrentFile)
	text, err := readFile(fs, path)
	if isNotExist(err) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	gen, ok = GenerationNumber(strings.TrimSuffix(text, "\n"))
	if !ok || text != GenerationName(gen)+"\n" {
		return 0, false, &CorruptError{File: path, Detail: fmt.Sprintf("holds %q", text), Remedy: RemedyReplace}
	}
	if _, err := fs.Stat(fs.PathJoin(dir, GenerationName(gen))); isNotExist(err) {
		return 0, false, &CorruptError{File: path, Detail: "names " + GenerationName(gen) + ", which does not exist", Remedy: RemedyReplace}
	} else if err != nil {
		return 0, false, fmt.Errorf("engine: looking for %s: %w", GenerationName(gen), err)
	}
	return gen, true, nil
}

// WriteCurrent makes the CURRENT file name store directory number gen.
func WriteCurrent(fs vfs.FS, dir string, gen uint64) error {
	return writeFile(fs, dir, CurrentFile, GenerationName(gen)+"\n")
}

// ExportDir returns the directory of a snapshot's export.
func (st *Store) ExportDir() string {
	return st.Config.FS.PathJoin(st.Config.Dir, exportPrefix+"000001")
}

// BackupDir returns the directory of a backup's export.
func (st *Store) BackupDir() string {
	return st.Config.FS.PathJoin(st.Config.Dir, exportPrefix+"000002")
}

// Exporting reports whether a snapshot or a backup holds hard links to the payload files.
func (st *Store) Exporting() bool {
	return slices.ContainsFunc([]string{st.ExportDir(), st.BackupDir()}, func(dir string) bool {
		_, err := st.Config.FS.Stat(dir)
		return err == nil
	})
}
