package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
)

// Mixed releases (decision 15). The replicated state holds a feature level. Each node reports the highest level that its release
// supports at bootstrap, on joining and in every status message. A cluster bootstraps at the lowest level among its peers, and a
// leader proposes only commands of the current level. An operator raises the level with a log entry, once every member has recently
// reported support for it. A node whose release does not support the cluster's level can neither join nor start.

// levelStatusAgeMax is the maximum age of a member's reported feature level for Finalize to rely on it.
const levelStatusAgeMax = 3 * time.Second

// sameRelease is the remedy shown to a node whose release is too old.
const sameRelease = "run the release that the other nodes run"

func (n *Node) levelMax() uint32 {
	if n.cfg.test.levelMax != nil {
		return *n.cfg.test.levelMax
	}
	return proto.LevelMax()
}

// bootstrapLevel returns the feature level of a new cluster: the lowest that its peers support.
func (n *Node) bootstrapLevel() uint32 {
	level := n.levelMax()
	for _, s := range n.replica.Configuration().Servers {
		if id := proto.NodeID(s.ID); id != n.id {
			// The peers reported their levels during bootstrap. After a restart, their status messages supply them.
			if c, _ := n.directory.Get(id); c.LevelKnown() {
				level = min(level, *c.Level)
			}
		}
	}
	return level
}

// levelOfAll returns the highest feature level that every member has recently reported support for.
func (n *Node) levelOfAll() (uint32, error) {
	level := n.levelMax()
	now := n.now()
	for _, s := range n.replica.Configuration().Servers {
		id := proto.NodeID(s.ID)
		if id == n.id {
			continue
		}
		c, at := n.directory.Get(id)
		if !c.LevelKnown() || at.IsZero() || now.Sub(at) > levelStatusAgeMax {
			return 0, errs.New(errs.Precondition, "node %s is unreachable, so its feature level is unknown: start or remove it first", datadir.NameOf(id))
		}
		level = min(level, *c.Level)
	}
	return level, nil
}

// finalize raises the feature level to the highest that every member supports. No node is admitted meanwhile.
func (n *Node) finalize(ctx context.Context) error {
	if err := n.beginChange(ctx); err != nil {
		return err
	}
	defer n.changing.Store(false)
	level, err := n.levelOfAll()
	if err != nil {
		return err
	}
	if level <= n.replica.Engine.Level() {
		return nil
	}
	if err := n.replica.Urgently(ctx, &proto.Level{Level: level}); err != nil {
		return err
	}
	n.log.Info("raised the feature level", "level", level)
	return nil
}

// Finalize raises the cluster's feature level to the highest that every member supports. That enables the newer features and locks
// older releases out. It fails while a member is unreachable, and does nothing if the level is already reached.
func (n *Node) Finalize(ctx context.Context) error {
	return n.admin(ctx, adminRequest{Do: "finalize"})
}

// tooOld reports whether a node that supports only the given feature level is too old for the cluster.
func (n *Node) tooOld(level uint32) bool { return level < n.replica.Engine.Level() }

// FeatureLevel returns the replicated feature level as this node has applied it, 0 before it has joined. It takes no lock.
func (n *Node) FeatureLevel() uint32 { return n.replica.Engine.Level() }
