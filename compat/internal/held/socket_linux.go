//go:build !portable

package held

import "golang.org/x/sys/unix"

// CountsArrivals says whether the kernel tells how much input has arrived, read or not.
const CountsArrivals = true

func stateOf(fd int) tcpState {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return untold
	}
	reset := info.State == unix.BPF_TCP_CLOSE
	return tcpState{
		received: info.Bytes_received, closed: reset || info.State == unix.BPF_TCP_CLOSE_WAIT, reset: reset,
		delivered: !reset && info.Unacked == 0 && info.Notsent_bytes == 0,
	}
}
