package store

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// syncCounter is a file that discards what is written.
type syncCounter struct {
	vfs.File
	full         bool
	early, final int
}

func (*syncCounter) Fd() uintptr                  { return 0 }
func (*syncCounter) Write(p []byte) (int, error)  { return len(p), nil }
func (*syncCounter) Close() error                 { return nil }
func (c *syncCounter) SyncData() error            { c.final++; return nil }
func (c *syncCounter) SyncTo(int64) (bool, error) { c.early++; return c.full, nil }

func TestWritebackIsSpacedWhereItFlushes(t *testing.T) {
	for full, want := range map[bool]int{false: 39 + 3, true: 3} {
		fs, counter := &writebackFS{writes: new(atomic.Uint64)}, &syncCounter{full: full}
		for _, mib := range []int{40, 4} {
			f := vfs.NewSyncingFile(&writebackFile{File: counter, fs: fs}, vfs.SyncingFileOptions{BytesPerSync: 256 << 10})
			var err error
			for chunk := make([]byte, 1<<20); mib > 0 && err == nil; mib-- {
				_, err = f.Write(chunk)
			}
			if err := errors.Join(err, f.Close()); err != nil {
				t.Fatal(err)
			}
		}
		if writes := fs.writes.Load(); writes != 44 {
			t.Errorf("%d writes were counted, want 44", writes)
		}
		if counter.early != want || counter.final != 2 {
			t.Errorf("%+v, want %d early syncs and a final one for each file", counter, want)
		}
	}
}
