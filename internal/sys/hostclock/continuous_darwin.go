package hostclock

import "golang.org/x/sys/unix"

// continuousClock is mach_continuous_time, which includes sleep.
const continuousClock = unix.CLOCK_MONOTONIC_RAW
