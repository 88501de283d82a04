package sim

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/wal/disk"
)

// Store returns the disk as a Pebble file system, so that a store and a log can share files and lose power together. Pebble kills the
// process when a write fails, so this file system's operations keep succeeding after a simulated crash. They affect only the crashed Disk,
// which is never reopened.
func (d *Disk) Store() vfs.FS { return store{&Disk{state: d.state, ignoreCrash: true}} }

type store struct{ d *Disk }

// Create implements vfs.FS.
func (s store) Create(name string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	if err := s.d.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return s.opened(name)(s.d.Create(name, disk.Buffered))
}

// Open implements vfs.FS.
func (s store) Open(name string, _ ...vfs.OpenOption) (vfs.File, error) {
	if s.d.isDir(name) {
		return s.OpenDir(name)
	}
	return s.opened(name)(s.d.Open(name, disk.Buffered))
}

// OpenReadWrite implements vfs.FS.
func (s store) OpenReadWrite(name string, c vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	f, err := s.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return s.Create(name, c)
	}
	return f, err
}

// OpenDir implements vfs.FS.
func (s store) OpenDir(name string) (vfs.File, error) {
	if !s.d.isDir(name) {
		return nil, pathError("open", name, fs.ErrNotExist)
	}
	return &storeFile{d: s.d, name: name, dir: true}, nil
}

func (s store) opened(name string) func(disk.File, error) (vfs.File, error) {
	return func(f disk.File, err error) (vfs.File, error) {
		if err != nil {
			return nil, err
		}
		return &storeFile{File: f, d: s.d, name: name}, nil
	}
}

// Link implements vfs.FS.
func (s store) Link(from, to string) error { return s.d.Link(from, to) }

// Remove implements vfs.FS.
func (s store) Remove(name string) error {
	if !s.d.isDir(name) {
		return s.d.Remove(name)
	}
	if names, err := s.List(name); err != nil || len(names) > 0 {
		return errors.Join(err, pathError("remove", name, syscall.ENOTEMPTY))
	}
	return s.RemoveAll(name)
}

// RemoveAll implements vfs.FS. Removing a directory, like creating one, is durable at once.
func (s store) RemoveAll(name string) error {
	name = filepath.Clean(name)
	for _, file := range s.d.Names() {
		if file == name || strings.HasPrefix(file, name+"/") {
			if err := s.d.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	s.d.mu.Lock()
	defer s.d.mu.Unlock()
	maps.DeleteFunc(s.d.dirs, func(dir string, _ bool) bool { return dir == name || strings.HasPrefix(dir, name+"/") })
	return nil
}

// Rename implements vfs.FS.
func (s store) Rename(from, to string) error { return s.d.Rename(from, to) }

// ReuseForWrite implements vfs.FS.
func (s store) ReuseForWrite(from, to string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	if err := s.d.Rename(from, to); err != nil {
		return nil, err
	}
	return s.Open(to)
}

// MkdirAll implements vfs.FS.
func (s store) MkdirAll(dir string, _ os.FileMode) error { return s.d.MkdirAll(dir) }

// Lock implements vfs.FS.
func (s store) Lock(name string) (io.Closer, error) { return s.d.Lock(name) }

// List implements vfs.FS.
func (s store) List(dir string) ([]string, error) {
	names, err := s.d.List(dir)
	if err != nil {
		return nil, err
	}
	s.d.mu.Lock()
	defer s.d.mu.Unlock()
	for other := range s.d.dirs {
		if filepath.Dir(other) == filepath.Clean(dir) && other != filepath.Clean(dir) {
			names = append(names, filepath.Base(other))
		}
	}
	return names, nil
}

// Stat implements vfs.FS.
func (s store) Stat(name string) (vfs.FileInfo, error) {
	f, err := s.Open(name)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	return info, errors.Join(err, f.Close())
}

// PathBase implements vfs.FS.
func (store) PathBase(name string) string { return filepath.Base(name) }

// PathJoin implements vfs.FS.
func (store) PathJoin(elem ...string) string { return filepath.Join(elem...) }

// PathDir implements vfs.FS.
func (store) PathDir(name string) string { return filepath.Dir(name) }

// GetDiskUsage implements vfs.FS.
func (store) GetDiskUsage(string) (vfs.DiskUsage, error) { return vfs.DiskUsage{}, vfs.ErrUnsupported }

// Unwrap implements vfs.FS.
func (store) Unwrap() vfs.FS { return nil }

func (d *Disk) isDir(name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.dirs[filepath.Clean(name)]
}

// storeFile is a file with a position, or a directory.
type storeFile struct {
	disk.File
	d    *Disk
	name string
	dir  bool
	at   int64
}

// Read implements vfs.File.
func (f *storeFile) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.at)
	f.at += int64(n)
	if n > 0 && errors.Is(err, io.EOF) {
		err = nil
	}
	return n, err
}

// Write implements vfs.File.
func (f *storeFile) Write(p []byte) (int, error) {
	n, err := f.WriteAt(p, f.at)
	f.at += int64(n)
	return n, err
}

// Sync implements vfs.File.
func (f *storeFile) Sync() error {
	if f.dir {
		return f.d.SyncDir(f.name)
	}
	return f.File.Sync()
}

// SyncData implements vfs.File.
func (f *storeFile) SyncData() error { return f.Sync() }

// SyncTo implements vfs.File. It does nothing.
func (f *storeFile) SyncTo(int64) (bool, error) { return false, nil }

// Preallocate implements vfs.File.
func (f *storeFile) Preallocate(int64, int64) error { return nil }

// Prefetch implements vfs.File.
func (f *storeFile) Prefetch(int64, int64) error { return nil }

// Fd implements vfs.File.
func (f *storeFile) Fd() uintptr { return vfs.InvalidFd }

// Close implements vfs.File.
func (f *storeFile) Close() error {
	if f.dir {
		return nil
	}
	return f.File.Close()
}

// Stat implements vfs.File.
func (f *storeFile) Stat() (vfs.FileInfo, error) {
	info := storeInfo{name: filepath.Base(f.name), dir: f.dir}
	if f.dir {
		return info, nil
	}
	var err error
	info.size, err = f.Size()
	return info, err
}

type storeInfo struct {
	name string
	size int64
	dir  bool
}

// Name implements fs.FileInfo.
func (i storeInfo) Name() string { return i.name }

// Size implements fs.FileInfo.
func (i storeInfo) Size() int64 { return i.size }

// Mode implements fs.FileInfo.
func (i storeInfo) Mode() fs.FileMode {
	if i.dir {
		return fs.ModeDir | 0o700
	}
	return 0o600
}

// ModTime implements fs.FileInfo.
func (i storeInfo) ModTime() time.Time { return time.Time{} }

// IsDir implements fs.FileInfo.
func (i storeInfo) IsDir() bool { return i.dir }

// Sys implements fs.FileInfo.
func (i storeInfo) Sys() any { return nil }

// DeviceID implements vfs.FileInfo.
func (i storeInfo) DeviceID() vfs.DeviceID { return vfs.DeviceID{} }
