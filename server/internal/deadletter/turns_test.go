package deadletter

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/engine/proto"
)

// A failingNode has one group with three dead letters, whose query fails after some time.
type failingNode struct {
	Backend
	follower bool
	// deposed makes it a follower once a turn has begun.
	deposed  bool
	slowness time.Duration
	turns    chan struct{}
}

func (n *failingNode) Leading() (uint64, bool) {
	return 1, !n.follower && !(n.deposed && len(n.turns) > 0)
}
func (n *failingNode) Secret() []byte { return make([]byte, 32) }

func (n *failingNode) StaleQuery(q proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryAnnouncing {
		return proto.Answer{Groups: []proto.GroupInfo{{Topic: "orders", Name: "g", Parked: 3}}}, nil
	}
	n.turns <- struct{}{}
	time.Sleep(n.slowness)
	return proto.Answer{}, errInjected
}

// TestTurnsOfAFailingGroup runs the relay for 100 s of a fake clock.
func TestTurnsOfAFailingGroup(t *testing.T) {
	for name, c := range map[string]struct {
		node                     failingNode
		turns, warnings, waiting int
	}{
		"a retry every 2 s":    {failingNode{}, 50, 2, 3},
		"one turn at a time":   {failingNode{slowness: 68 * time.Second}, 2, 1, 3},
		"no longer the leader": {failingNode{deposed: true}, 1, 0, 0},
		"a follower":           {failingNode{follower: true}, 0, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			metrics := prometheus.NewRegistry()
			c.node.turns = make(chan struct{}, 1000)
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Second+pollInterval/2)
			defer cancel()
			New(&c.node, nil, hclog.New(&hclog.LoggerOptions{Output: &log}), metrics).Run(ctx)

			families, err := metrics.Gather() // sorted by name
			if err != nil {
				t.Fatal(err)
			}
			waiting := int(families[1].GetMetric()[0].GetGauge().GetValue())
			warnings := strings.Count(log.String(), "error=injected")
			if len(c.node.turns) != c.turns || warnings != c.warnings || waiting != c.waiting {
				t.Errorf("%s: %d turns, %d warnings and %d waiting, want %d, %d and %d",
					name, len(c.node.turns), warnings, waiting, c.turns, c.warnings, c.waiting)
			}
		})
	}
}
