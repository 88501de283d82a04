package memfs

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A file system can be cloned while files are linked on it.
func TestCloneBesideLinks(t *testing.T) {
	fs := New()
	f, err := fs.Create("file", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	done := make(chan error)
	go func() {
		for i := range 20000 {
			if err := fs.Link("file", fmt.Sprint("link", i)); err != nil {
				done <- err
				return
			}
		}
		close(done)
	}()
	for {
		select {
		case err := <-done:
			if err != nil {
				t.Fatal(err)
			}
			return
		default:
			fs.CrashClone(vfs.CrashCloneCfg{})
		}
	}
}
