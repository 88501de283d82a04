//go:build !portable

package timerslack

import (
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// kernelDefault is the slack in ns of a process for which nobody chose one.
const kernelDefault = 50_000

// Widen gives the process the slack Wide, unless one was chosen for it (systemd's TimerSlackNSec does). A thread
// inherits it from its creator, and the monitor is there before main: so the program runs once more, in the same
// process. Widen returns when there is nothing to do, or it cannot be done.
//
// Call it from an init function, which runs on the first thread. On any other it does nothing, because an exec from
// there would lose the signal that ends the process with its parent.
func Widen() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if unix.Gettid() != os.Getpid() {
		return
	}
	if now, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil || now != kernelDefault {
		return
	}
	program, err := os.Executable() // not /proc/self/exe: the process would be called exe
	if err != nil || unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(Wide.Nanoseconds()), 0, 0, 0) != nil {
		return
	}
	_ = syscall.Exec(program, os.Args, os.Environ())
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, kernelDefault, 0, 0, 0)
}
