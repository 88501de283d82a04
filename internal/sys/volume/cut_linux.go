//go:build !portable

package volume

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// The FS_IOC_SHUTDOWN ioctl, and its flag that skips the flush of the journal.
const (
	iocShutdown = 0x8004587d
	noLogFlush  = 2
)

// Cut simulates power loss: nothing more reaches the disk, so unsynced writes are lost. Kill the processes that use the
// volume and then call [Restore]. This process must be root.
func Cut(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.IoctlSetPointerInt(int(f.Fd()), iocShutdown, noLogFlush); err != nil {
		return fmt.Errorf("shut down the file system %s: %w", dir, err)
	}
	return nil
}
