package benchcmd

import (
	"context"
	"fmt"
	"net"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/page"
	"tercet.dev/tercet/compat/connector"
)

const connectorFault = "kill -9 the leader"

// countThroughConnector kills the leader under the clients of a connector, which runs in this process.
func countThroughConnector(ctx context.Context, s *bench.Subject) (*bench.CounterReport, error) {
	o := connector.Options{TLS: s.TLS}
	for _, n := range s.Nodes {
		o.Nodes = append(o.Nodes, n.RESP)
	}
	c, err := connector.New(o)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	go func() { _ = c.Serve(l) }() // it fails only if its listener is closed
	return bench.CountThroughKill(ctx, s, l.Addr().String(), 24, 3*time.Second)
}

func connectorTable(r *bench.CounterReport) page.Table {
	return page.Table{
		{"while counting through a connector", "acknowledged", "errors", "lost", "repeated", "longest wait"},
		{connectorFault, count(r.Acknowledged), fmt.Sprint(r.Errors), fmt.Sprint(r.Lost), fmt.Sprint(r.Repeated), seconds(r.Pause)},
	}
}

func checkCounters(r *bench.CounterReport) error {
	if r == nil || r.Lost+r.Repeated == 0 {
		return nil
	}
	return fmt.Errorf("through a connector, %d increments were lost and %d repeated", r.Lost, r.Repeated)
}
