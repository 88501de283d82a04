//go:build !portable

package launch

import (
	"os/exec"
	"syscall"
)

// start starts a child in its own process group, and has the kernel kill it if the parent dies.
func start(cmd *exec.Cmd) (release func(), err error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return func() {}, cmd.Start()
}
