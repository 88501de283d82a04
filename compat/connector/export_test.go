package connector

import (
	"context"
	"slices"
	"time"
)

// ConfirmOnlyByCommands keeps time alone from confirming a pop. It must precede the first client.
func (c *Connector) ConfirmOnlyByCommands() { c.holder.ConfirmAfter = time.Hour }

// UseDNS replaces the resolver, and has the probes take a new connection each time.
func (o *Options) UseDNS(lookup func(ctx context.Context, host string) ([]string, error)) {
	o.lookup, o.renewEvery = lookup, time.Nanosecond
}

// HasProbedAll reports whether each node has answered a probe. Before that, a node cannot tell a probe's connection from a client's.
func (c *Connector) HasProbedAll() bool {
	c.cluster.mu.Lock()
	defer c.cluster.mu.Unlock()
	return len(c.cluster.nodes) > 0 && !slices.ContainsFunc(c.cluster.nodes, func(n *node) bool { return n.err != nil })
}

// Oversleep leaves the connector as a long pause would: with what the probes had said when the cluster began.
func (c *Connector) Oversleep() {
	c.cluster.mu.Lock()
	defer c.cluster.mu.Unlock()
	for _, n := range c.cluster.nodes {
		n.index.Store(0)
		n.askedAt.Store(new(time.Time))
	}
}
