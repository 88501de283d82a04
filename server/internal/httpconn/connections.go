package httpconn

import (
	"container/list"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/sys/descriptors"
)

type connections struct {
	max, perAddrMax int
	// grace is how long a new connection may send nothing before it can be evicted at a limit.
	grace time.Duration

	mu     sync.Mutex
	open   map[*headConn]struct{}
	byAddr map[netip.Addr]*remote
	// silent lists the connections that have not sent a byte, oldest first.
	silent list.List
}

// remote holds the connections from one address.
type remote struct {
	open   int
	silent list.List
}

// admit registers a new connection. At a limit it evicts one that has sent nothing yet, or reports false if there is none.
func (k *connections) admit(c *headConn) bool {
	if tcp, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		c.addr = tcp.AddrPort().Addr().Unmap()
	}
	var evicted *headConn
	defer func() {
		if evicted != nil {
			evicted.Close() // close the evicted connection after unlocking, because Close takes the same lock
		}
	}()
	k.mu.Lock()
	defer k.mu.Unlock()
	var full *list.List
	if r := k.byAddr[c.addr]; r != nil && r.open >= k.perAddrMax {
		full = &r.silent
	} else if len(k.open) >= k.max || !descriptors.Admit() {
		full = &k.silent
	}
	if full != nil {
		evicted = k.evictLocked(full, c.accepted.Add(-k.grace))
		if evicted == nil || !descriptors.Admit() {
			return false
		}
	}
	r := k.byAddr[c.addr]
	if r == nil {
		r = new(remote)
		k.byAddr[c.addr] = r
	}
	r.open++
	k.open[c] = struct{}{}
	c.silent, c.silentOfAddr = k.silent.PushBack(c), r.silent.PushBack(c)
	return true
}

// evictLocked removes and returns the oldest connection from a list of those that have sent nothing yet, if it was accepted before the
// given time. The caller closes it.
func (k *connections) evictLocked(silent *list.List, before time.Time) *headConn {
	for e := silent.Front(); e != nil; e = e.Next() {
		c := e.Value.(*headConn)
		if !c.accepted.Before(before) {
			break
		}
		if c.state.CompareAndSwap(connSilent, connClosed) {
			k.removeLocked(c)
			return c
		}
	}
	return nil
}

// markActive records that a connection has sent its first byte, so that it can no longer be evicted as silent.
func (k *connections) markActive(c *headConn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.markActiveLocked(c)
}

func (k *connections) markActiveLocked(c *headConn) {
	if c.silent != nil {
		k.silent.Remove(c.silent)
		k.byAddr[c.addr].silent.Remove(c.silentOfAddr)
		c.silent, c.silentOfAddr = nil, nil
	}
}

// remove unregisters a connection. It may be called more than once.
func (k *connections) remove(c *headConn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.removeLocked(c)
}

func (k *connections) removeLocked(c *headConn) {
	if _, open := k.open[c]; !open {
		return
	}
	k.markActiveLocked(c)
	delete(k.open, c)
	descriptors.Release()
	r := k.byAddr[c.addr]
	r.open--
	if r.open == 0 {
		delete(k.byAddr, c.addr)
	}
}

// closeIfIdle closes the connections that have sent nothing and were accepted before the given time. If all others are idle, it closes them
// too. It reports whether it closed every connection. A newer connection that has sent nothing counts as busy.
func (k *connections) closeIfIdle(before time.Time) bool {
	settled := true
	var ended []*headConn
	end := func(state int32) {
		for c := range k.open {
			if c.state.Load() == state && (state != connSilent || c.accepted.Before(before)) && c.state.CompareAndSwap(state, connClosed) {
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

func (k *connections) close() {
	k.mu.Lock()
	open := slices.Collect(maps.Keys(k.open))
	k.mu.Unlock()
	for _, c := range open {
		c.Close()
	}
}

func (k *connections) count() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.open)
}
