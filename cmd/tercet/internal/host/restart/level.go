package restart

import (
	"fmt"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/raft"
)

// checkLevel fails if the cluster's feature level is too low for an upgrade of one node at a time. The level comes from
// the node's log, since no release tells it without a token.
func (n *Node) checkLevel() error {
	level, err := raft.PeekLevel(n.Data)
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
