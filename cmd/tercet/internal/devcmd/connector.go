package devcmd

import (
	"context"
	"fmt"
	"net"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/compat/connector"
	"tercet.dev/tercet/server"
)

// A cluster's first Valkey port is a connector's, and node 1 takes the port after node 3's. The first three ports
// thus still list a whole cluster, as for Sentinel.

// connectorStopTimeout bounds the wait for the last replies and confirmations.
const connectorStopTimeout = 2 * time.Second

// hasConnector is false in cluster mode, whose clients follow the leader themselves.
func (o *devOptions) hasConnector() bool { return o.valkeyPort != 0 && o.valkeyMode != "cluster" }

// valkeyPorts returns how many Valkey ports a cluster takes.
func (o *devOptions) valkeyPorts() int {
	switch {
	case o.hasConnector():
		return 4
	case o.valkeyPort != 0:
		return 3
	}
	return 0
}

// connectorOf returns the address of the i-th cluster's connector, or "".
func (o *devOptions) connectorOf(i int) string {
	if !o.hasConnector() || o.cells > 1 && i > 0 {
		return ""
	}
	return fmt.Sprint("127.0.0.1:", o.valkeyPort+i*devPortStep)
}

// startConnectors runs each cluster's connector until stop is called, which may be repeated.
func (o *devOptions) startConnectors(ctx context.Context, clusters devClusters) (stop func(), err error) {
	var running []*connector.Connector
	stop = func() {
		stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), connectorStopTimeout)
		defer cancel()
		for _, c := range running {
			c.Shutdown(stopping)
		}
	}
	for i, cluster := range clusters {
		if o.connectorOf(i) == "" {
			continue
		}
		c, err := o.startConnector(ctx, cluster, o.valkeyPort+i*devPortStep)
		if err != nil {
			stop()
			return nil, err
		}
		running = append(running, c)
	}
	return stop, nil
}

func (o *devOptions) startConnector(ctx context.Context, cluster *local.Cluster, port int) (*connector.Connector, error) {
	config, host := connector.Options{Insecure: o.exposed}, ""
	for _, n := range cluster.Nodes {
		config.Nodes = append(config.Nodes, n.Valkey)
	}
	if o.exposed {
		host = "0.0.0.0"
	}
	c, err := connector.New(config)
	if err != nil {
		return nil, err
	}
	listeners, err := server.Listen(ctx, net.JoinHostPort(host, fmt.Sprint(port)))
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("the connector: %w", err)
	}
	for _, l := range listeners {
		go func() { _ = c.Serve(l) }() // it fails only if its listener is closed
	}
	return c, nil
}
