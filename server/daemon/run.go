package daemon

import (
	"context"
	"errors"
	"net"

	"tercet.dev/tercet/raft"
)

// Run serves until ctx ends, then calls stopping and shuts the node down. If the node stops because of damage, Run starts a new one on the
// same addresses, which repairs it. The node is closed when Run returns.
func (n *Node) Run(ctx context.Context, stopping func()) error {
	for {
		err := n.Wait(ctx)
		if err == nil {
			stopping()
			return n.Shutdown()
		}
		n.Close()
		if !errors.Is(err, raft.ErrRepairPending) {
			return err
		}
		cfg := n.cfg
		cfg.HTTP, cfg.Valkey.Addr, cfg.Peer = keepPort(cfg.HTTP, n.HTTPAddr), keepPort(cfg.Valkey.Addr, n.ValkeyAddr), keepPort(cfg.Peer, n.peerAddr)
		n.log.Warn("restarting to repair damage")
		if n, err = Start(ctx, cfg); err != nil {
			if ctx.Err() != nil {
				return nil // the next start resumes the repair
			}
			return err
		}
	}
}

// keepPort replaces port 0 in addr with the port that the system chose.
func keepPort(addr, advertised string) string {
	host, port, _ := net.SplitHostPort(addr)
	if port != "0" {
		return addr
	}
	_, port, _ = net.SplitHostPort(advertised)
	return net.JoinHostPort(host, port)
}
