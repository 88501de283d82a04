package store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS wraps the store's file system to work around Pebble's handling of hard links and manifests.
type FS struct{ vfs.FS }

// Link implements vfs.FS. If the file system has no hard links it copies the file, because Pebble would treat the failure as a permission
// error and no snapshot could be exported. It copies only if 16 times the file's size stays free, so that copying a full payload file never
// uses the disk's reserved space under the default settings.
func (m FS) Link(from, to string) error { return m.LinkOrCopy(from, to, 0) }

// LinkOrCopy hard-links a file, or copies it if there is room. more is extra space that a copy must leave for the files that follow.
func (m FS) LinkOrCopy(from, to string, more uint64) error {
	err := m.FS.Link(from, to)
	if err == nil || isNotExist(err) || errors.Is(err, fs.ErrExist) {
		return err
	}
	if st, serr := m.Stat(from); serr != nil || 17*uint64(st.Size())+more > FreeBytes(m.FS, m.PathDir(to)) {
		return fmt.Errorf("%w: %s, and there is no room for a copy", fs.ErrPermission, err.Error()) // after any error but ErrPermission, Pebble would copy the file itself
	}
	return vfs.Copy(m.FS, from, to)
}

// FreeBytes returns the free bytes on dir's disk, or math.MaxUint64 if that is unknown.
func FreeBytes(fs vfs.FS, dir string) uint64 {
	if u, err := fs.GetDiskUsage(dir); err == nil {
		return u.AvailBytes
	}
	return math.MaxUint64
}

// Create implements vfs.FS. It syncs the directory right after a manifest is created. Pebble syncs it only after creating the marker
// file that names the manifest, so a power failure in between could keep the marker, lose the manifest and leave the store unusable.
func (m FS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := m.FS.Create(name, category)
	if err != nil || !strings.HasPrefix(m.PathBase(name), "MANIFEST-") {
		return f, err
	}
	if err := SyncDir(m.FS, m.PathDir(name)); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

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

// writeFile atomically replaces a small marker file: it writes and syncs a temporary file, renames it and syncs the directory.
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
	return SyncDir(fs, dir)
}

func isNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// SyncDir makes the entries of a directory durable.
func SyncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("engine: opening %s: %w", dir, err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("engine: syncing %s: %w", dir, err)
	}
	return nil
}

// MkdirSync makes a directory and its missing parents, and syncs every directory that gained an entry.
func MkdirSync(fs vfs.FS, dir string) error {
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
		if err := SyncDir(fs, missing[i]); err != nil {
			return err
		}
	}
	return nil
}
