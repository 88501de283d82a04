package raft

import (
	"runtime"
	"testing"
	"weak"

	"tercet.dev/tercet/internal/testing/testenv"
)

func collected[T any](p *T) func() bool {
	w := weak.Make(p)
	return func() bool { return w.Value() == nil }
}

// Nothing in the process keeps a closed node: no goroutine, timer or registry, and not the test that has used it.
func TestClosedNodesAreCollected(t *testing.T) {
	gone := map[string]func() bool{}
	var ended *testing.T
	t.Run("clusters", func(t *testing.T) { // returns once its parallel subtest has ended
		t.Run("one", func(t *testing.T) {
			ended = t
			c := newCluster(t, nil)
			c.start(founders...)
			for _, n := range c.all() {
				c.allZones(n, len(founders))
				gone["the node "+n.cfg.Name] = collected(n)
				gone["the log of "+n.cfg.Name] = collected(n.wal)
				gone["the engine of "+n.cfg.Name] = collected(n.replica.Engine)
			}
		})
	})
	for what, isGone := range gone {
		testenv.Eventually(t, "the collection of "+what, func() bool {
			runtime.GC()
			return isGone()
		})
	}
	runtime.KeepAlive(ended) // as package testing does while other parallel tests run
}
