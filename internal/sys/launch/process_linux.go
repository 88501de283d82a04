//go:build !portable

package launch

import "syscall"

// attributes puts a child in its own process group and has the kernel kill it if the parent dies.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
