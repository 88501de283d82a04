package httpconn

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// connections are the open ones, and how many there are by remote address.
type connections struct {
	max, perAddrMax int

	mu     sync.Mutex
	open   map[*headConn]struct{}
	byAddr map[netip.Addr]int
}

// admit counts a new connection in, unless a bound is reached.
func (k *connections) admit(c *headConn) bool {
	if tcp, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		c.addr = tcp.AddrPort().Addr().Unmap()
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.open) >= k.max || k.byAddr[c.addr] >= k.perAddrMax {
		return false
	}
	k.open[c] = struct{}{}
	k.byAddr[c.addr]++
	return true
}

// leave counts a connection out.
func (k *connections) leave(c *headConn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.open, c)
	if k.byAddr[c.addr]--; k.byAddr[c.addr] == 0 {
		delete(k.byAddr, c.addr)
	}
}

// settle reports whether no connection is busy, and then closes them. Of those that nothing has come on it closes the ones
// that were accepted before the given time; younger ones count as busy.
func (k *connections) settle(before time.Time) bool {
	settled := true
	var ended []*headConn
	end := func(state int32) {
		for c := range k.open {
			if c.state.Load() == state && (state != connSilent || c.accepted.Before(before)) && c.state.CompareAndSwap(state, connEnded) {
				ended = append(ended, c)
			}
		}
	}
	k.mu.Lock()
	end(connSilent)
	for c := range k.open {
		if state := c.state.Load(); state == connBusy || state == connSilent {
			settled = false
		}
	}
	if settled {
		end(connIdle)
		settled = len(ended) == len(k.open)
	}
	k.mu.Unlock()
	for _, c := range ended {
		c.Close()
	}
	return settled
}

// close closes all connections.
func (k *connections) close() {
	k.mu.Lock()
	open := slices.Collect(maps.Keys(k.open))
	k.mu.Unlock()
	for _, c := range open {
		c.Close()
	}
}

// count is the number of open connections.
func (k *connections) count() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.open)
}
