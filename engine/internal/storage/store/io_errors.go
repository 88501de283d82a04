package store

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// readErrorEvery is how often the failed reads of one file are logged.
const readErrorEvery = 10 * time.Second

// logReadError logs a failed read. A failed write needs no such call, because it stops the engine.
func (st *Store) logReadError(file string, err error) {
	if at, ok := st.readErrors.Load(file); !ok || time.Since(at.(time.Time)) >= readErrorEvery {
		st.readErrors.Store(file, time.Now())
		st.Config.Logger.Error("cannot read a file of the store", "file", file, "error", err)
	}
}

// reportingFS reports the I/O errors that Pebble would pass on unlogged, misname, or panic on.
type reportingFS struct {
	vfs.FS
	st *Store
	// marked holds the directories that have a marker file that is not synced yet.
	marked sync.Map
}

// Open implements vfs.FS.
func (r *reportingFS) Open(name string, options ...vfs.OpenOption) (f vfs.File, err error) {
	switch {
	case strings.HasSuffix(name, ".blob"):
		f, err = openBlobFile(r.FS, name, checkBlobFooter, options...)
	case strings.HasSuffix(name, ".sst"):
		f, err = r.FS.Open(name, options...)
	default:
		return r.FS.Open(name, options...)
	}
	if err != nil {
		r.st.logReadError(name, err)
		return nil, err
	}
	return tableFile{f, name, r.st}, nil
}

type tableFile struct {
	vfs.File
	name string
	st   *Store
}

// ReadAt makes a truncated file count as corruption, which Pebble would report as io.EOF.
func (f tableFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if n < len(p) {
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("%w: %s ends before byte %d", pebble.ErrCorruption, f.name, offset+int64(len(p)))
		}
		f.st.logReadError(f.name, err)
	}
	return n, err
}

// Create implements vfs.FS.
func (r *reportingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == rewriteCategory {
		if err := r.st.checkRewrite(r.PathDir(name)); err != nil {
			return nil, err
		}
	}
	f, err := r.FS.Create(name, category)
	if err == nil && strings.HasPrefix(r.PathBase(name), "marker.") {
		r.marked.Store(r.PathDir(name), nil)
	}
	return f, err
}

// OpenDir implements vfs.FS.
func (r *reportingFS) OpenDir(name string) (vfs.File, error) {
	f, err := r.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return directory{f, r.PathJoin(name), r}, nil
}

type directory struct {
	vfs.File
	name string
	fs   *reportingFS
}

// Sync stops the engine if it fails. After a marker file it ends the process, because Pebble would
// panic with its locks held.
func (d directory) Sync() error {
	_, marked := d.fs.marked.Load(d.name)
	err := d.File.Sync()
	if err == nil {
		if marked {
			d.fs.marked.Delete(d.name)
		}
		return nil
	}
	err = fmt.Errorf("engine: syncing the directory %s: %w", d.name, err)
	d.fs.st.Fail(err)
	if marked {
		d.fs.st.exit(err)
	}
	return err
}
