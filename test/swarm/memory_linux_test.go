//go:build !portable

package swarm

import "tercet.dev/tercet/test/harness"

var canLimitMemory = canMount // both need root

// limitMemory implements harness.Options.Wrap. Each process gets a new cgroup.
func (w *world) limitMemory(id string) []string {
	g := harness.MemoryCgroup(w, memoryLimit)
	w.Cleanup(func() {
		if g.Killed() != "0" {
			w.Errorf("%s ran out of memory", id)
		}
	})
	return g.Wrap()
}
