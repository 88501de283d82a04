//go:build !portable

package hostclock

import "golang.org/x/sys/unix"

// continuousClock includes suspend.
const continuousClock = unix.CLOCK_BOOTTIME
