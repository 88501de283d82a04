//go:build !linux || portable

package httpconn

import (
	"net"
)

// refuseHandshakes reports false: only Linux can refuse new connections to an open listener.
func refuseHandshakes(net.Listener) bool { return false }

// acceptBacklog does nothing outside Linux, so closing the listener resets the connections in its accept queue.
func acceptBacklog(net.Listener) (rest []net.Conn, ended bool) { return nil, false }

// seesHangUpBehindData is false, so net/http serves TLS: it notices a disconnect by reading on.
const seesHangUpBehindData = false

func hungUpBehindData(net.Conn) bool { return false }
