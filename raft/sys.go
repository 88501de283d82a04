package raft

import (
	"errors"
	"fmt"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/internal/sys/diskspace"
)

// diskReserveMax bounds the default disk reserve, the free space below which a node stores no publishes.
const diskReserveMax = 1 << 30

// defaultDiskReserve is 5 % of the file system, at most 1 GiB.
func defaultDiskReserve(dir string) int64 {
	usage, _ := diskspace.Of(dir) // an error leaves the size at 0
	return min(usage.Total/20, diskReserveMax)
}

// closeAll closes listeners that will not be used.
func closeAll(ls []net.Listener) {
	for _, l := range ls {
		_ = l.Close()
	}
}

// listen merges the given listeners into one. If there are none, it listens on addr; an empty host means both loopback addresses.
func listen(addr string, given []net.Listener) (net.Listener, error) {
	if len(given) == 0 {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, fmt.Errorf("peer address %s: %w", addr, err)
		}
		hosts := []string{host}
		if host == "" {
			hosts = []string{"127.0.0.1", "::1"}
		}
		for i, h := range hosts {
			l, err := net.Listen("tcp", net.JoinHostPort(h, port))
			if err != nil {
				if i > 0 && !errors.Is(err, unix.EADDRINUSE) {
					continue // skip this loopback address: the machine has no IPv6
				}
				closeAll(given)
				return nil, fmt.Errorf("listening for other nodes: %w", err)
			}
			given = append(given, l)
		}
	}
	if len(given) == 1 {
		return given[0], nil
	}
	m := &multiListener{listeners: given, conns: make(chan accepted), closed: make(chan struct{})}
	for _, l := range given {
		m.wg.Go(func() { m.accept(l) })
	}
	return m, nil
}

type multiListener struct {
	listeners []net.Listener
	conns     chan accepted
	closed    chan struct{}
	once      sync.Once
	wg        sync.WaitGroup
}

type accepted struct {
	conn net.Conn
	err  error
}

func (m *multiListener) accept(l net.Listener) {
	for {
		c, err := l.Accept()
		select {
		case m.conns <- accepted{c, err}:
		case <-m.closed:
			if c != nil {
				_ = c.Close()
			}
			return
		}
		if errors.Is(err, net.ErrClosed) {
			return
		}
	}
}

// Accept implements net.Listener.
func (m *multiListener) Accept() (net.Conn, error) {
	select {
	case a := <-m.conns:
		return a.conn, a.err
	case <-m.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (m *multiListener) Close() error {
	var err error
	m.once.Do(func() {
		close(m.closed)
		for _, l := range m.listeners {
			err = errors.Join(err, l.Close())
		}
		m.wg.Wait()
	})
	return err
}

// Addr implements net.Listener.
func (m *multiListener) Addr() net.Addr { return m.listeners[0].Addr() }
