package rebuild

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/wal/disk"
)

// The store and the log may each be a mount point, or a symbolic link to another volume. Renaming
// such a directory would fail, or leave the volume unused. A repair then moves the directory's
// entries instead, and keeps the staging and set-aside directories inside it.

// readyName is the name of a staging directory inside the store once the old entries are set aside.
const readyName = datadir.StoreDirName + ".ready"

// homes are the directories that can hold set-aside directories.
var homes = []string{".", datadir.StoreDirName, datadir.WALDirName}

// findVolumes returns which of the store and the log are volumes. It fails if one is not writable.
func findVolumes(d *datadir.Dir) (volumes []string, err error) {
	const probe = "rebuild.probe"
	for _, name := range homes[1:] {
		info, err := os.Lstat(d.Join(name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		inside := filepath.Join(d.Join(name), probe)
		if err == nil {
			err = os.WriteFile(inside, nil, 0o600)
		}
		if err == nil {
			err = os.Rename(inside, d.Join(probe)) // unlike device numbers, this reveals a bind mount
			_, _ = os.Remove(inside), os.Remove(d.Join(probe))
		}
		if err != nil && !errors.Is(err, syscall.EXDEV) {
			return nil, fmt.Errorf("the files of %s cannot be moved: %w", d.Join(name), err)
		}
		if err != nil || info.Mode()&fs.ModeSymlink != 0 {
			volumes = append(volumes, name)
		}
	}
	return volumes, nil
}

// home returns the path under which the store's or the log's other directories are made.
func (p *Plan) home(d *datadir.Dir, name string) string {
	if slices.Contains(p.Volumes, name) {
		return d.Join(name)
	}
	return d.Join(".")
}

func (p *Plan) staging(d *datadir.Dir) string {
	return filepath.Join(p.home(d, datadir.StoreDirName), stagingName)
}

func (p *Plan) aside(d *datadir.Dir, name string) string {
	return filepath.Join(p.home(d, name), asidePrefix+p.Time.Format(asideLayout)+"-"+name)
}

// setAside moves the store or the log out of the way. It is idempotent.
func (p *Plan) setAside(d *datadir.Dir, name string) error {
	if slices.Contains(p.Volumes, name) {
		return moveEntries(d.FS, d.Join(name), p.aside(d, name))
	}
	return move(d.FS, d.Join(name), p.aside(d, name))
}

// replaceStore sets the store aside and moves the staged one into its place. It is idempotent.
func (p *Plan) replaceStore(d *datadir.Dir) error {
	store := d.Join(datadir.StoreDirName)
	target := store
	if slices.Contains(p.Volumes, datadir.StoreDirName) {
		target = filepath.Join(store, readyName)
	}
	switch _, err := d.FS.List(p.staging(d)); {
	case errors.Is(err, disk.ErrNotExist): // an earlier attempt got past this step
	case err != nil:
		return err
	default:
		if err := p.setAside(d, datadir.StoreDirName); err != nil {
			return err
		}
		if err := move(d.FS, p.staging(d), target); err != nil {
			return err
		}
	}
	if target == store {
		return nil
	}
	if err := moveEntries(d.FS, target, store); err != nil {
		return err
	}
	return os.RemoveAll(target)
}

// move durably renames a directory within its parent, if it exists.
func move(files disk.FS, from, to string) error {
	if _, err := files.List(from); !errors.Is(err, disk.ErrNotExist) {
		if err := files.Rename(from, to); err != nil {
			return err
		}
	}
	return files.SyncDir(filepath.Dir(to))
}

// moveEntries durably moves the entries of a directory, if it exists, except those of the file
// system and of repairs.
func moveEntries(files disk.FS, from, to string) error {
	names, err := files.List(from)
	if errors.Is(err, disk.ErrNotExist) {
		return nil
	}
	if err := errors.Join(err, files.MkdirAll(to)); err != nil {
		return err
	}
	for _, name := range names {
		if name == "lost+found" || name == stagingName || strings.HasPrefix(name, ".") ||
			strings.HasPrefix(name, asidePrefix) || strings.HasPrefix(name, integrity.LostDir+"-") {
			continue
		}
		if err := files.Rename(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return errors.Join(files.SyncDir(to), files.SyncDir(from))
}

// matching returns the paths of a directory's entries that match a pattern, sorted.
func matching(dir, pattern string) []string {
	names, _ := fs.Glob(os.DirFS(dir), pattern) // it fails only for a malformed pattern
	for i, name := range names {
		names[i] = filepath.Join(dir, name)
	}
	return names
}

// spareSegments returns the files of a log directory that hold no data.
func spareSegments(dir string) []string { return matching(dir, "pool-*.free") }

// asides returns the paths of the set-aside directories whose former name matches a pattern.
func asides(d *datadir.Dir, pattern string) (paths []string) {
	for _, home := range homes {
		paths = append(paths, matching(d.Join(home), asidePrefix+"*-"+pattern)...)
	}
	return paths
}

// Donors returns the paths of the set-aside stores.
func Donors(d *datadir.Dir) []string { return asides(d, datadir.StoreDirName) }
