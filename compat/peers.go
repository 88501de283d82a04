package compat

import "tercet.dev/tercet/compat/internal/cluster/peers"

// peerHandlers returns this node's handlers for the requests that run on all nodes, such as CLIENT LIST.
func (s *Server) peerHandlers() map[peers.Op]peers.Handler {
	return map[peers.Op]peers.Handler{
		peers.ReloadUsers:         s.serveReloadUsers,
		peers.ReloadConfig:        s.serveReloadConfig,
		peers.ListClients:         s.serveListClients,
		peers.KillClients:         s.serveKillClients,
		peers.UnblockClient:       s.serveUnblockClient,
		peers.ListSubscriptions:   s.serveListSubscriptions,
		peers.CountSubscribers:    s.serveCountSubscribers,
		peers.PollMonitor:         s.feed.Serve,
		peers.ExchangeMasterNames: s.sentinel.ServeNames,
		peers.SentinelPort:        s.sentinel.ServePort,
	}
}

// gather runs a request on all nodes and returns their merged results. On failure it writes the error reply and returns false.
func (c *conn) gather(op peers.Op, args ...[]byte) ([]peers.Item, bool) {
	items, err := c.s.peers.All(op, args...)
	if err != nil {
		c.w.Error("ERR " + err.Error())
	}
	return items, err == nil
}
