//go:build !portable

package disk

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// sleep waits for d on a timerfd, without holding a processor. time.Sleep can overshoot by a millisecond, which is as long as the delays
// being emulated.
func sleep(d time.Duration) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		time.Sleep(d)
		return
	}
	timer := os.NewFile(uintptr(fd), "timerfd")
	defer func() { _ = timer.Close() }()
	if err := unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(max(1, d.Nanoseconds()))}, nil); err != nil {
		time.Sleep(d)
		return
	}
	var expirations [8]byte
	if _, err := timer.Read(expirations[:]); err != nil {
		time.Sleep(d)
	}
}
