//go:build integration

package frameworks

import (
	"net"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/test/harness"
)

// startBalancer returns the address of a TCP load balancer that sends each connection to the next node that accepts it.
func startBalancer(t *testing.T, c *harness.Cluster) string {
	var turns atomic.Int64
	dial := func() (node net.Conn, err error) {
		for turn, i := int(turns.Add(1)-1), 0; i < len(c.Nodes) && node == nil; i++ {
			node, err = net.Dial("tcp", c.Nodes[(turn+i)%len(c.Nodes)].Valkey)
		}
		return node, err
	}
	return faultproxy.Start(t, faultproxy.Options{Dial: dial}).Addr()
}
