package engine

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// storeFS is the file system as a generation's store needs it.
type storeFS struct{ vfs.FS }

// Link implements vfs.FS. Where files cannot have two names, it copies: without that no export could be made, and no node be brought up to date
// by one. Pebble takes the refusal of such file systems for one of permissions, and gives up. A copy leaves 16 times its size free, with packs
// as much as the largest reserve that is the default.
func (m storeFS) Link(from, to string) error { return m.link(from, to, 0) }

// link is Link for a file behind which others follow that take so many bytes more.
func (m storeFS) link(from, to string, more uint64) error {
	err := m.FS.Link(from, to)
	if err == nil || isNotExist(err) || errors.Is(err, fs.ErrExist) {
		return err
	}
	if st, serr := m.Stat(from); serr != nil || 17*uint64(st.Size())+more > roomOn(m.FS, m.PathDir(to)) {
		return fmt.Errorf("%w: %s, and there is no room for a copy", fs.ErrPermission, err.Error()) // Pebble copies after any other error
	}
	return vfs.Copy(m.FS, from, to)
}

// roomOn is what is free on the disk that has a directory, as far as that is known.
func roomOn(fs vfs.FS, dir string) uint64 {
	if u, err := fs.GetDiskUsage(dir); err == nil {
		return u.AvailBytes
	}
	return math.MaxUint64
}

// Create implements vfs.FS. It syncs the directory as soon as a manifest has been created in it. Pebble itself syncs it only
// after it has created the marker that names the new manifest; on a file system that may keep the one entry
// and lose the other, a power failure in between would leave a store that does not open.
func (m storeFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := m.FS.Create(name, category)
	if err != nil || !strings.HasPrefix(m.PathBase(name), "MANIFEST-") {
		return f, err
	}
	if err := syncDir(m.FS, m.PathDir(name)); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// readFile reads one of the small files.
func readFile(fs vfs.FS, path string) (string, error) {
	f, err := fs.Open(path)
	if err != nil {
		return "", fmt.Errorf("engine: opening %s: %w", path, err)
	}
	b, err := io.ReadAll(io.LimitReader(f, 256))
	if err = errors.Join(err, f.Close()); err != nil {
		return "", fmt.Errorf("engine: reading %s: %w", path, err)
	}
	return string(b), nil
}

// writeFile replaces one of the small files as a whole: written aside, synced, renamed, the directory synced.
func writeFile(fs vfs.FS, dir, name, text string) error {
	tmp := fs.PathJoin(dir, name+".new")
	f, err := fs.Create(tmp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("engine: creating %s: %w", tmp, err)
	}
	_, err = f.Write([]byte(text))
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("engine: writing %s: %w", tmp, err)
	}
	if err := fs.Rename(tmp, fs.PathJoin(dir, name)); err != nil {
		return fmt.Errorf("engine: replacing %s: %w", name, err)
	}
	return syncDir(fs, dir)
}

func isNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

func syncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("engine: opening %s: %w", dir, err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("engine: syncing %s: %w", dir, err)
	}
	return nil
}

// mkdirSync makes a directory and its missing parents, and syncs every directory that gained an entry.
func mkdirSync(fs vfs.FS, dir string) error {
	var missing []string
	for p := dir; ; p = fs.PathDir(p) {
		if _, err := fs.Stat(p); err == nil || fs.PathDir(p) == p {
			missing = append(missing, p)
			break
		}
		missing = append(missing, p)
	}
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("engine: creating %s: %w", dir, err)
	}
	for i := len(missing) - 1; i > 0; i-- {
		if err := syncDir(fs, missing[i]); err != nil {
			return err
		}
	}
	return nil
}
