package raft

import (
	"context"
	"fmt"
	"strings"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft/internal/datadir"
)

// askPeer is AskMember for a node that this node's configuration may not list yet.
func (n *Node) askPeer(ctx context.Context, to engine.NodeID, subject string, question []byte) ([]byte, error) {
	return n.mesh.Call(ctx, peerID(to), kindAsk, []byte{byte(len(subject))}, []byte(subject), question)
}

// catchUpHint names the members that have no room for the snapshot that they need, and the remedy.
// It is empty if there are none.
func (n *Node) catchUpHint() string {
	var hints []string
	for _, s := range n.replica.Configuration().Servers {
		id := engine.NodeID(s.ID)
		if c, at := n.directory.Get(id); c.SnapshotShort > 0 && n.now().Sub(at) < diskStatusAgeMax {
			hints = append(hints, fmt.Sprintf("%s cannot catch up, because its snapshot needs about %d MiB more free space: "+
				"grow its volume; or, if the other nodes are undamaged and their data fits that volume, stop it, "+
				"move its files off the volume and run: tercet cluster replace %[1]s (docs/operating.md#replace-a-node)",
				datadir.NameOf(id), (c.SnapshotShort+1<<20-1)>>20))
		}
	}
	return strings.Join(hints, "; ")
}
