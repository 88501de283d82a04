//go:build !portable

package compat

import (
	"path/filepath"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// A fault disturbs the leader and mends it. more returns when clients have done more meanwhile.
type fault func(leader *harness.Node, more func())

// faultyCluster starts three nodes and returns what its tests do to the leader: it is killed, it stands still for long enough that
// another one is elected, and in a campaign its disk stalls again and again.
func faultyCluster(t *testing.T) (*harness.Cluster, []fault) {
	t.Helper()
	faults := []fault{
		func(n *harness.Node, more func()) { n.Kill(); more(); n.Start() },
		func(n *harness.Node, more func()) { n.Pause(); more(); n.Resume() },
	}
	var opts harness.Options
	if harness.Campaign() {
		disks := map[string]*harness.Filesystem{}
		for _, id := range []string{"n1", "n2", "n3"} {
			disks[id] = harness.MountExt4(t, 1<<30)
		}
		opts.DataDir = func(id string) string { return filepath.Join(disks[id].Dir, "data") }
		opts.Args = []string{"--wal-segment-size", "8MiB", "--disk-reserve", "64MiB"}
		faults = append(faults, func(n *harness.Node, more func()) {
			stop, done := make(chan struct{}), make(chan struct{})
			go func() {
				defer close(done)
				pause := time.NewTicker(100 * time.Millisecond)
				defer pause.Stop()
				for frozen := false; ; frozen = !frozen {
					if frozen {
						disks[n.ID].Thaw()
					} else {
						disks[n.ID].Freeze()
					}
					select {
					case <-pause.C:
					case <-stop:
						disks[n.ID].Thaw()
						return
					}
				}
			}()
			defer func() { close(stop); <-done }()
			more()
		})
	}
	return harness.Start(t, opts), faults
}
