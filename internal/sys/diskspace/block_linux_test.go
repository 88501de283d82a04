package diskspace

import (
	"testing"

	"golang.org/x/sys/unix"
)

// A bind mount of Docker Desktop counts blocks of 4 KiB and prefers transfers of 1 MiB.
func TestTransferSizeIsNoUnit(t *testing.T) {
	got := usage(&unix.Statfs_t{Bsize: 1 << 20, Frsize: 4 << 10, Blocks: 1024, Bfree: 256, Bavail: 128})
	if want := (Usage{Total: 4 << 20, Used: 3 << 20, Available: 512 << 10}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
