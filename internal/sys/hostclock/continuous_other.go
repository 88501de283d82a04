//go:build (!linux && !darwin) || (linux && portable)

package hostclock

import "golang.org/x/sys/unix"

// continuousClock includes sleep only on some systems.
const continuousClock = unix.CLOCK_MONOTONIC
