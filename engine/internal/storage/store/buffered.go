package store

import (
	"bufio"
	"cmp"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableBufferBytes is the size in which tables are written, and read in order.
const tableBufferBytes = 64 << 10

// bufferedFS spares flushes and compactions a system call for each block of 4 KiB.
type bufferedFS struct{ vfs.FS }

// Create implements vfs.FS.
func (b bufferedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := b.FS.Create(name, category)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return tableWriter{f, bufio.NewWriterSize(f, tableBufferBytes)}, nil
}

// Open implements vfs.FS.
func (b bufferedFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := b.FS.Open(name, options...)
	if err != nil || !strings.HasSuffix(name, ".sst") || !slices.Contains(options, vfs.SequentialReadsOption) {
		return f, err
	}
	return &sequentialReader{File: f}, nil
}

// A tableWriter is written in order. A failed write fails all later calls.
type tableWriter struct {
	vfs.File
	buffer *bufio.Writer
}

func (w tableWriter) Write(p []byte) (int, error) { return w.buffer.Write(p) }
func (w tableWriter) Sync() error                 { return cmp.Or(w.buffer.Flush(), w.File.Sync()) }
func (w tableWriter) SyncData() error             { return cmp.Or(w.buffer.Flush(), w.File.SyncData()) }
func (w tableWriter) Close() error                { return cmp.Or(w.buffer.Flush(), w.File.Close()) }

func (w tableWriter) SyncTo(length int64) (bool, error) {
	if err := w.buffer.Flush(); err != nil {
		return false, err
	}
	return w.File.SyncTo(length)
}

// A sequentialReader belongs to one iterator. It reads ahead while each read begins where the last ended.
type sequentialReader struct {
	vfs.File
	// ahead is the part of buffer that holds the bytes from offset next on.
	buffer, ahead []byte
	next          int64
}

func (r *sequentialReader) ReadAt(p []byte, offset int64) (int, error) {
	if offset != r.next {
		r.ahead = nil
	} else if len(p) > len(r.ahead) && len(p) < tableBufferBytes/2 {
		r.buffer = slices.Grow(r.buffer, tableBufferBytes)
		n, _ := r.File.ReadAt(r.buffer[:tableBufferBytes], offset) // an error within p recurs below
		r.ahead = r.buffer[:n]
	}
	r.next = offset + int64(len(p))
	if len(p) > len(r.ahead) {
		r.ahead = nil
		return r.File.ReadAt(p, offset)
	}
	r.ahead = r.ahead[copy(p, r.ahead):]
	return len(p), nil
}
