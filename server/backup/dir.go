package backup

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/wal/disk"
)

// Dir is a Store in a directory. Only its owner can read what it writes, because backups contain secrets.
type Dir string

// Path implements Store.
func (d Dir) Path(name string) string { return filepath.Join(string(d), filepath.FromSlash(name)) }

// Put implements Store. A crash can leave a temporary file, which Prune removes.
func (d Dir) Put(_ context.Context, name string, data []byte) error {
	path := d.Path(name)
	folder := filepath.Dir(path)
	f, err := os.CreateTemp(folder, filepath.Base(path)+".*"+tempSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		if err = errors.Join(os.MkdirAll(folder, 0o700), disk.OS().SyncDir(string(d)), disk.OS().SyncDir(filepath.Join(string(d), ".."))); err == nil {
			f, err = os.CreateTemp(folder, filepath.Base(path)+".*"+tempSuffix)
		}
	}
	if err != nil {
		return err
	}
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return disk.OS().SyncDir(folder)
}

// tempSuffix ends the name of a file that is being written.
const tempSuffix = ".tmp"

// Get implements Store.
func (d Dir) Get(_ context.Context, name string) ([]byte, error) { return os.ReadFile(d.Path(name)) }

// List implements Store.
func (d Dir) List(_ context.Context, folder string) (map[string]Object, error) {
	entries, err := os.ReadDir(d.Path(folder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	objects := make(map[string]Object, len(entries))
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			objects[e.Name()] = Object{Size: info.Size()}
		} else if !errors.Is(err, fs.ErrNotExist) { // a concurrent backup renames its temporary files
			return nil, err
		}
	}
	return objects, nil
}

// Delete implements Store.
func (d Dir) Delete(_ context.Context, name string) error {
	if err := os.Remove(d.Path(name)); err != nil {
		return err
	}
	return disk.OS().SyncDir(filepath.Dir(d.Path(name)))
}

// Lock implements Store. It creates the directory.
func (d Dir) Lock(_ context.Context, exclusive bool) (Lock, error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(d.Path("lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	how := unix.LOCK_SH
	if exclusive {
		how = unix.LOCK_EX
	}
	if err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, ErrLocked
		}
		return nil, &fs.PathError{Op: "lock", Path: f.Name(), Err: err}
	}
	return fileLock{f}, nil
}

// fileLock is held for as long as its file is open.
type fileLock struct{ file *os.File }

func (fileLock) Check(context.Context) error { return nil }
func (l fileLock) Release()                  { l.file.Close() }
