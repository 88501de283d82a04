//go:build !portable

package tcpstate

import (
	"time"

	"golang.org/x/sys/unix"
)

// CountsArrivals says whether the kernel tells how much input has arrived, read or not.
const CountsArrivals = true

// Of returns the state of a socket.
func Of(fd int) State {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return Untold
	}
	reset := info.State == unix.BPF_TCP_CLOSE
	s := State{
		Received: info.Bytes_received, Idle: time.Duration(info.Last_data_recv) * time.Millisecond,
		Closed: reset || info.State == unix.BPF_TCP_CLOSE_WAIT, Reset: reset,
		Delivered: !reset && info.Unacked == 0 && info.Notsent_bytes == 0, Unsent: !reset && info.Notsent_bytes > 0,
	}
	switch {
	case reset: // it clears Unacked, but not the sequence numbers
		unacknowledged, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ)
		s.ResetAfterAck = err == nil && unacknowledged <= 1
	case info.Unacked > 0 && info.Last_data_sent < info.Last_ack_recv, info.Probes > 1: // window probes are rare, so one may be lost
		s.Silence = time.Duration(info.Last_ack_recv) * time.Millisecond
	}
	return s
}
