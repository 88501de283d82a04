//go:build !portable

package held

import (
	"time"

	"golang.org/x/sys/unix"
)

// CountsArrivals says whether the kernel tells how much input has arrived, read or not.
const CountsArrivals = true

func stateOf(fd int) tcpState {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return untold
	}
	reset := info.State == unix.BPF_TCP_CLOSE
	s := tcpState{
		received: info.Bytes_received, closed: reset || info.State == unix.BPF_TCP_CLOSE_WAIT, reset: reset,
		delivered: !reset && info.Unacked == 0 && info.Notsent_bytes == 0, unsent: !reset && info.Notsent_bytes > 0,
	}
	switch {
	case reset: // it clears Unacked, but not the sequence numbers
		unacknowledged, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ)
		s.resetAfterAck = err == nil && unacknowledged <= 1
	case info.Unacked > 0 && info.Last_data_sent < info.Last_ack_recv, info.Probes > 1: // window probes are rare, so one may be lost
		s.silence = time.Duration(info.Last_ack_recv) * time.Millisecond
	}
	return s
}
