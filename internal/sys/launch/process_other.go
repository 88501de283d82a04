//go:build unix && (!linux || portable)

package launch

import (
	"os/exec"
	"syscall"
)

// watchdogScript kills its process group when its input ends. It outlasts the signals that ask the group to stop.
const watchdogScript = `trap '' HUP INT TERM; read -r line; kill -s KILL 0`

// start starts a child in its own process group. There is no parent-death signal here, so a shell joins the group and reads from a pipe
// that only the parent holds open. Call release when the child has exited.
func start(cmd *exec.Cmd) (release func(), err error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	watchdog := exec.Command("/bin/sh", "-c", watchdogScript)
	watchdog.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: cmd.Process.Pid}
	// The group is gone if the child has exited already. Otherwise the child is still useful without a watchdog.
	_, err = watchdog.StdinPipe()
	watching := err == nil && watchdog.Start() == nil
	return func() {
		if watching {
			_ = watchdog.Process.Kill() // it may have been killed with the group
			_ = watchdog.Wait()         // reports the signal, and closes the pipe
		}
	}, nil
}
