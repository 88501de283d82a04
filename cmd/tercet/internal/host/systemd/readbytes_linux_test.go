package systemd

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestStatusCountsReadsFromStorage(t *testing.T) {
	const size = 1 << 20
	f, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	data := make([]byte, size)
	if _, err := f.Write(data); err != nil {
		t.Fatal(err)
	}
	_ = f.Sync()
	_ = unix.Fadvise(int(f.Fd()), 0, size, unix.FADV_DONTNEED)
	if _, err := f.ReadAt(data, 0); err != nil {
		t.Fatal(err)
	}
	var usage unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &usage); err != nil || usage.Inblock == 0 {
		t.Skip("the temporary directory is not on a disk whose reads the kernel counts")
	}
	if got := parseStatus(fmt.Sprintf("MainPID=%d\n", os.Getpid())).ReadBytes; got/512 < usage.Inblock {
		t.Errorf("%d bytes for %d blocks", got, usage.Inblock)
	}
}
