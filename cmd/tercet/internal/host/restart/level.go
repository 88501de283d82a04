package restart

import (
	"fmt"
	"path/filepath"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/wal"
)

// checkLevel fails if the cluster's feature level is too low for an upgrade of one node at a time. The level comes from
// the node's log, since no release tells it without a token.
func (n *Node) checkLevel() error {
	var level uint32
	err := wal.Peek(filepath.Join(n.Data, "wal"), func(r *wal.Record) error {
		if info, err := proto.InspectEntry(r.Data); err == nil && r.Kind == "entry" && info.Commands > 0 {
			level = max(level, info.LevelAfter)
		}
		return nil
	})
	if err != nil { // the node itself stays away from earlier releases if its level is too low
		n.Note("the cluster's feature level is not checked: %v", err)
		return nil
	}
	if level == 0 || level >= feature.Oldest {
		return nil
	}
	return fmt.Errorf("the cluster is at feature level %d, and only one at level %d or above is upgraded one node at a time\n"+
		"hint: if all nodes run 0.9.0 or later, run `tercet cluster finalize`, and then this again. Otherwise %s",
		level, feature.Oldest, raft.UpgradeAtOnce)
}
