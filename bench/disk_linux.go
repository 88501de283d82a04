//go:build !portable

package bench

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// disksBelow finds the disks that hold a directory.
func disksBelow(dir string) []Disk {
	var s unix.Stat_t
	if err := unix.Stat(dir, &s); err != nil {
		return nil
	}
	return disksUnder("/sys", fmt.Sprintf("%d:%d", unix.Major(s.Dev), unix.Minor(s.Dev)))
}
