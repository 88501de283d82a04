package doctor

import (
	"fmt"
	"time"
)

// transferIdleMax is how long a snapshot or backup may make no progress without a warning.
const transferIdleMax = 10 * time.Second

// checkTransfers reports a node's stalled snapshots and backups, and returns the fix for its full disk.
func checkTransfers(n *Node, report report) (diskFix string) {
	diskFix = "grow the volume, or find the largest topics with `tercet topic list`, and purge them or shorten their retention"
	for _, s := range n.Metrics.series("tercet_transfer_idle_seconds") {
		name, files := labelOf(s, "transfer"), labelOf(s, "files")
		if files == "pinned" {
			diskFix = fmt.Sprintf("the %s keeps deleted data on this disk: wait for it, stop its receiver, or grow the volume", name)
		}
		if idle := seconds(s.GetGauge().GetValue()); idle >= transferIdleMax {
			report(Warning, fmt.Sprintf("the %s has made no progress for %v; its files on %s are %s", name, idle.Round(time.Second), n.ID, files),
				"check the receiver's disk and network; a node is also silent while it verifies a large snapshot")
		}
	}
	return diskFix
}
