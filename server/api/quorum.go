package api

import (
	"context"
	"time"

	"tercet.dev/tercet/server/wire"
)

const (
	// HealthNoQuorum is the wire.Cluster.Health of a node that cannot reach a quorum.
	HealthNoQuorum = "no_quorum"
	// secondOpinionTimeout is how long silent servers delay the report of an outage.
	secondOpinionTimeout = 2 * time.Second
)

// ClusterFromQuorum is Cluster, except at a node without a quorum, which may only be cut off. If another of the client's
// servers has a leader, the client moves to that one and returns its view.
func (c *Client) ClusterFromQuorum(ctx context.Context) (wire.Cluster, error) {
	first, err := c.Cluster(ctx)
	if err != nil || first.Health != HealthNoQuorum || len(c.bases) == 1 {
		return first, err
	}
	ctx, cancel := context.WithTimeout(ctx, secondOpinionTimeout)
	defer cancel()
	type opinion struct {
		server int
		view   wire.Cluster
		err    error
	}
	opinions := make(chan opinion, len(c.bases))
	for i, base := range c.Servers() {
		go func() {
			view, err := c.ClusterAt(ctx, base)
			opinions <- opinion{i, view, err}
		}()
	}
	for range c.bases {
		o := <-opinions
		if o.err == nil && o.view.ClusterID == first.ClusterID && o.view.Leader != "" && o.view.Health != HealthNoQuorum {
			c.nodes.Use(o.server)
			return o.view, nil
		}
	}
	return first, nil
}
