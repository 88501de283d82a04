// Package smallfile reads and atomically replaces the small files of a data directory.
package smallfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"tercet.dev/tercet/wal/disk"
)

// bytesMax bounds the files that Read reads.
const bytesMax = 1 << 20

// Read reads a small file.
func Read(fs disk.FS, name string) ([]byte, error) {
	f, err := fs.Open(name, disk.ReadOnly)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	if size > bytesMax {
		return nil, fmt.Errorf("%s is too large (%d bytes)", name, size)
	}
	b := make([]byte, size)
	if _, err := f.ReadAt(b, 0); err != nil && !(errors.Is(err, io.EOF) && size == 0) {
		return nil, err
	}
	return b, nil
}

// Write atomically and durably replaces a small file.
func Write(fs disk.FS, name string, content []byte) error {
	tmp := name + ".tmp"
	if err := fs.Remove(tmp); err != nil && !errors.Is(err, disk.ErrNotExist) {
		return err
	}
	f, err := fs.Create(tmp, disk.Buffered)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(content, 0); err == nil {
		err = f.Sync()
	}
	if err = cmp.Or(err, f.Close()); err != nil {
		return err
	}
	if err := fs.Rename(tmp, name); err != nil {
		return err
	}
	return fs.SyncDir(filepath.Dir(name))
}
