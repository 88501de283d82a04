//go:build !linux || portable

package held

import "syscall"

// stateOf can tell only a reset, after which a socket has no peer.
func stateOf(fd int) tcpState {
	if _, err := syscall.Getpeername(fd); err != nil {
		return tcpState{closed: true, reset: true}
	}
	return untold
}
