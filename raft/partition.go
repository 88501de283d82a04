package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/fanout"
)

// watchPartitions tells the front end when this node is cut off from nodes that may be publishing.
func (n *Node) watchPartitions() {
	detector := fanout.Detector{Self: peerID(n.id)}
	for n.tasks.Sleep(context.Background(), exchangeEvery) == nil {
		if now := n.now(); detector.CutOff(now, n.peersAt(now)) {
			n.replica.CutOff()
		}
	}
}

func (n *Node) peersAt(now time.Time) (peers []fanout.Peer) {
	for id := range n.mesh.Peers() {
		status, at := n.directory.Get(proto.NodeID(id))
		p := fanout.Peer{ID: id, Silent: now.Sub(n.mesh.LastHeard(id)) > unreachableAfter, Refusing: n.directory.Refusing(proto.NodeID(id))}
		p.Reports = now.Sub(at) <= unreachableAfter && status.LevelKnown()
		for other := range status.Connected {
			p.Connected = append(p.Connected, peerID(other))
		}
		peers = append(peers, p)
	}
	return peers
}
