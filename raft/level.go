package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
)

// How releases mix (decision 15). The replicated state holds a feature level. Each node tells the others the highest one
// that its release knows: when it is founded or joins, and with every card. A cluster is founded at the lowest level of
// its founders; a leader proposes only commands of the level; and the level rises by an entry, at an operator's wish,
// once every member has said lately that it knows the new one. A node whose release knows less than the cluster's level
// is neither admitted nor started.

// levelNewsMax is how old a member's word about the level it knows may be.
const levelNewsMax = 3 * time.Second

// sameRelease is the way out for a node whose release is too old.
const sameRelease = "run the release that the other nodes run"

// levelMax is the highest feature level this node knows.
func (n *Node) levelMax() uint32 {
	if n.cfg.test.levelMax != nil {
		return *n.cfg.test.levelMax
	}
	return engine.LevelMax()
}

// foundingLevel is the level a cluster begins with.
func (n *Node) foundingLevel() uint32 {
	level := n.levelMax()
	for _, s := range n.replica.Configuration().Servers {
		if id := engine.NodeID(s.ID); id != n.id {
			// The founders have told it when they came to know each other; one that was restarted since has its card.
			if c, _ := n.directory.Get(id); c.LevelKnown() {
				level = min(level, *c.Level)
			}
		}
	}
	return level
}

// levelOfAll is the highest level that every member has lately said it knows.
func (n *Node) levelOfAll() (uint32, error) {
	level := n.levelMax()
	now := n.now()
	for _, s := range n.replica.Configuration().Servers {
		id := engine.NodeID(s.ID)
		if id == n.id {
			continue
		}
		c, at := n.directory.Get(id)
		if !c.LevelKnown() || at.IsZero() || now.Sub(at) > levelNewsMax {
			return 0, errs.New(errs.Precondition, "node %s is unreachable, so its feature level is unknown: start or remove it first", datadir.NameOf(id))
		}
		level = min(level, *c.Level)
	}
	return level, nil
}

// finalize raises the feature level to what every member knows. Nobody is admitted meanwhile.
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
	if err := n.replica.Urgently(ctx, &engine.Level{Level: level}); err != nil {
		return err
	}
	n.log.Info("raised the feature level", "level", level)
	return nil
}

// Finalize raises the cluster's feature level to the highest that every member knows: what newer releases can do is in
// use from then on, and no older one can take part any more. It refuses while a member is away, and does nothing when
// the level is reached.
func (n *Node) Finalize(ctx context.Context) error {
	return n.admin(ctx, adminRequest{Do: "finalize"})
}

// tooOld reports whether a node that knows that level cannot be a member.
func (n *Node) tooOld(level uint32) bool { return level < n.replica.Engine.Level() }

// FeatureLevel returns the replicated feature level as this node has applied it, 0 before it has joined. It takes no lock.
func (n *Node) FeatureLevel() uint32 { return n.replica.Engine.Level() }
