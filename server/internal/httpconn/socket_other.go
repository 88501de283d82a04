//go:build !linux

package httpconn

import (
	"net"
)

// refuseHandshakes reports false: only Linux can refuse new connections to an open listener.
func refuseHandshakes(net.Listener) bool { return false }

// acceptBacklog does nothing here: what waits in the listener's queue when it is closed is lost.
func acceptBacklog(net.Listener) (rest []net.Conn, ended bool) { return nil, false }

// hungUp reports whether the other end of a connection has closed it, which is not to be known here without reading.
func hungUp(net.Conn) bool { return false }
