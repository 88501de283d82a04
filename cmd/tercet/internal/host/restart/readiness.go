package restart

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"

	"tercet.dev/tercet/cmd/tercet/internal/readiness"
	"tercet.dev/tercet/raft/memberfile"
)

// checkOthers requires a node that is in sync in every other zone. A zone has one voter, so its further nodes are
// predecessors or successors of that.
func (n *Node) checkOthers(ctx context.Context) error {
	self, others, err := memberfile.Read(n.Data)
	if err != nil {
		return fmt.Errorf("the other nodes' addresses are unknown: %w", err)
	}
	others = slices.DeleteFunc(others, func(other memberfile.Node) bool { return other.Zone == self.Zone })
	problems := make([]error, len(others))
	var probes sync.WaitGroup
	for i, other := range others {
		probes.Go(func() { problems[i] = n.otherInSync(ctx, other) })
	}
	probes.Wait()

	zones := make(map[string]bool)
	for i, other := range others {
		zones[other.Zone] = zones[other.Zone] || problems[i] == nil
	}
	var away error
	for i, other := range others {
		if !zones[other.Zone] {
			away = errors.Join(away, fmt.Errorf("  %s at %s: %w", other.Name(), httpAddr(other), problems[i]))
		}
	}
	switch {
	case away != nil:
		return fmt.Errorf("not all other nodes are in sync:\n%w", away)
	case len(zones) == 1:
		return errors.New("the cluster has two zones, so it has no quorum without this node")
	}
	return nil
}

// otherInSync refuses a loopback address of another host, at which this host's own node would answer.
func (n *Node) otherInSync(ctx context.Context, other memberfile.Node) error {
	addr := httpAddr(other)
	if isLoopback(addr) && !isLoopback(other.Peer) {
		return fmt.Errorf("it cannot be checked from this host, because it runs at %s and its HTTP address is loopback; "+
			"give it an `http` address that the other hosts reach", other.Peer)
	}
	return readiness.InSync(ctx, n.Client, addr)
}

func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// httpAddr takes the host from the peer address if the node listens on all interfaces.
func httpAddr(n memberfile.Node) string {
	host, port, _ := net.SplitHostPort(n.HTTP)
	if ip := net.ParseIP(host); host == "" || ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(n.Peer)
	}
	return net.JoinHostPort(host, port)
}
