package raft

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/wal"
)

// Mixed releases (decision 15). The replicated state holds a feature level. Each node reports the highest level that its release
// supports at bootstrap, on joining and in every status message. A cluster bootstraps at the lowest level among its peers, and a
// leader proposes only commands of the current level. An operator raises the level with a log entry, once every member has recently
// reported support for it. A node whose release does not support the cluster's level can neither join nor start.
//
// No cluster serves below feature.Oldest: a leader raises a lower level to that one first. It cannot ask whether the
// other members support it, so a node whose data is below that level connects to no earlier release.

// levelStatusAgeMax is the maximum age of a member's reported feature level for Finalize to rely on it.
const levelStatusAgeMax = 3 * time.Second

// sameRelease is the remedy shown to a node whose release is too old.
const sameRelease = "run the release that the other nodes run"

// UpgradeAtOnce is how a cluster below feature.Oldest is upgraded.
const UpgradeAtOnce = "take a backup, stop all nodes, install the new release on each, and start them"

func (n *Node) levelMax() uint32 {
	if n.cfg.test.levelMax != nil {
		return *n.cfg.test.levelMax
	}
	return proto.LevelMax()
}

// levelMin returns the lowest feature level at which this node serves.
func (n *Node) levelMin() uint32 {
	return min(cmp.Or(n.cfg.test.levelMin, feature.Oldest), n.levelMax())
}

// checkStoredLevel fails if the data is of a newer release. If it is below levelMin, it shuts out the earlier releases
// for the life of this process.
func (n *Node) checkStoredLevel() error {
	if have := n.replica.Engine.Level(); have > n.levelMax() {
		return &StartError{Kind: ErrForeign, Remedy: sameRelease,
			Message: fmt.Sprintf("%s is at feature level %d, and this release supports up to %d", n.cfg.Dir, have, n.levelMax())}
	}
	if have := n.replica.StoredLevel(n.levelMin()); have != 0 && have < n.levelMin() {
		reason := fmt.Sprintf("node %s has data at feature level %d, which cannot be upgraded one node at a time: %s",
			n.cfg.Name, have, UpgradeAtOnce)
		n.mesh.RefuseEarlierReleases(reason)
		n.log.Warn("this node connects to no earlier release. Until a majority runs this one, the earlier release can be put back",
			"featureLevel", have, "upgrade", UpgradeAtOnce)
	}
	return nil
}

// PeekLevel returns the feature level after the last command in the log of a data directory, or 0 if it finds none.
// The directory's node may be running, with any release.
func PeekLevel(dir string) (level uint32, _ error) {
	err := wal.Peek(filepath.Join(dir, "wal"), func(r *wal.Record) error {
		if info, err := proto.InspectEntry(r.Data); err == nil && r.Kind == "entry" && info.Commands > 0 {
			level = max(level, info.LevelAfter)
		}
		return nil
	})
	return level, err
}

// checkRelease fails if the node that sent an introduction supports no level at which this one serves.
func (n *Node) checkRelease(other *introduction) error {
	if other.Level != nil && *other.Level >= n.levelMin() {
		return nil
	}
	return &StartError{Kind: ErrRefused, Remedy: "upgrade it first; for a cluster that has data, " + UpgradeAtOnce,
		Message: fmt.Sprintf("node %s at %s runs a release before 0.9.0", datadir.NameOf(other.ID), other.Addr)}
}

// askToJoin asks the member at addr for admission, unless its cluster is below levelMin.
func (n *Node) askToJoin(ctx context.Context, addr string) (introduction, error) {
	// A member of any release tells the cluster's level only to a node that is too old for it, and does not admit that.
	a, err := n.ask(ctx, addr, introduction{Want: "join", Level: new(uint32(0))})
	switch {
	case err != nil:
		return a, err
	case !a.Bootstrapped || a.NeedLevel == 0:
		return a, fmt.Errorf("the node at %s is not in a cluster yet", addr)
	case a.NeedLevel < n.levelMin():
		return a, fmt.Errorf("the cluster of the node at %s is at feature level %d, and this release joins from level %d: "+
			"run tercet cluster finalize there, or %s", addr, a.NeedLevel, n.levelMin(), UpgradeAtOnce)
	}
	return n.ask(ctx, addr, introduction{Want: "join"})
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
