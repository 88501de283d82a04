// Package freeport chooses ports of the loopback addresses for servers that are about to be started.
//
// The system's own choice will not do: it comes from the range that outgoing connections get theirs from, and one of those
// may sit on the port by the time the server listens, or when it is started again. The ports here lie below that range.
// Programs that choose at the same time do not choose the same, since each holds a UDP socket with the number of every
// port it was given, for as long as it runs.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"syscall"
)

// Ports come from lowest to highest. Ten thousand above each there is room for the bus of a Redis cluster.
const (
	lowest  = 10_000
	highest = 19_999
)

// held are the sockets of what was chosen.
var held struct {
	sync.Mutex
	sockets []net.PacketConn
}

// Choose returns the first of n ports in a row on which nothing listens. None is returned again before
// its Release. It may be called concurrently.
func Choose(n int) (int, error) {
	held.Lock()
	defer held.Unlock()
	for range 1000 {
		first := lowest + rand.IntN(highest-lowest-n+2)
		var sockets []net.PacketConn
		for len(sockets) < n && unused(first+len(sockets)) {
			s, err := net.ListenPacket("udp", fmt.Sprintf("127.0.0.1:%d", first+len(sockets)))
			if err != nil {
				break
			}
			sockets = append(sockets, s)
		}
		if len(sockets) == n {
			held.sockets = append(held.sockets, sockets...)
			return first, nil
		}
		for _, s := range sockets {
			_ = s.Close()
		}
	}
	return 0, fmt.Errorf("no %d free ports in a row on 127.0.0.1 between %d and %d", n, lowest, highest)
}

// Address is Choose for one port of 127.0.0.1, as host:port.
func Address() (string, error) {
	port, err := Choose(1)
	return fmt.Sprintf("127.0.0.1:%d", port), err
}

// Release lets the port of an address be chosen again. Nothing may dial it any more.
func Release(address string) {
	held.Lock()
	defer held.Unlock()
	i := slices.IndexFunc(held.sockets, func(s net.PacketConn) bool { return s.LocalAddr().String() == address })
	if i >= 0 {
		_ = held.sockets[i].Close()
		held.sockets = slices.Delete(held.sockets, i, i+1)
	}
}

func unused(port int) bool {
	for _, host := range []string{"127.0.0.1", "[::1]"} {
		l, err := net.Listen("tcp", fmt.Sprintf("%s:%d", host, port))
		switch {
		case err == nil:
			_ = l.Close()
		case errors.Is(err, syscall.EADDRINUSE):
			return false
		}
	}
	return true
}
