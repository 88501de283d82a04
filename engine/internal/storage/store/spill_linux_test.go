//go:build !portable

package store

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

func TestSpillFileReturnsPunchedSpace(t *testing.T) {
	f, err := New(Config{FS: vfs.Default, Dir: t.TempDir()}).createSpillFile()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(make([]byte, 4<<20), 0); err != nil {
		t.Fatal(err)
	}
	err = f.PunchHole(0, 3<<20)
	if errors.Is(err, unix.EOPNOTSUPP) {
		t.Skip("the file system has no holes")
	}
	var stat unix.Stat_t
	if err := errors.Join(err, unix.Fstat(int(f.(spillFile).Fd()), &stat)); err != nil || stat.Blocks*512 > 2<<20 {
		t.Errorf("%d bytes are left: %v", stat.Blocks*512, err)
	}
}
