package httpconn

import (
	"net"
	"sync/atomic"

	"tercet.dev/tercet/internal/budget"
)

// One connection for each longHeadShare of the memory limit may wait for the rest of a head above longHeadBytes.
const longHeadBytes, longHeadShare = 8 << 10, 1 << 20

var longHeads atomic.Int64

// readMore reads from the socket. It fails if too many connections hold a long, incomplete head.
func (c *headConn) readMore(p []byte) (int, error) {
	if c.headBytes.Load() > longHeadBytes {
		defer longHeads.Add(-1)
		if limit := budget.ProcessLimit(); longHeads.Add(1) > limit/longHeadShare && limit != 0 {
			c.Close()
			return 0, net.ErrClosed
		}
	}
	return c.Conn.Read(p)
}
