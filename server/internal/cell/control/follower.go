package control

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// differsFor is how long a table's hash must differ from the root's before the whole table is copied. After every change it differs until
// the root's next heartbeat.
const differsFor = time.Second

// follower acts on the heartbeats of other cells' leaders: it records their members, and copies the root's tables that differ.
type follower struct {
	c *Control
	// differs has the time since which each table has differed.
	differs map[string]time.Time
}

func (f *follower) pass(ctx context.Context, v *network.View) (err error) {
	c := f.c
	if v.Self == route.Root {
		for _, m := range v.Cells {
			s := c.net.Leader(m.ID)
			if m.ID == route.Root {
				s = c.net.Status()
			}
			if s != nil && m.Is(s) {
				err = cmp.Or(err, c.recordMembers(ctx, m, s))
			}
		}
	} else if root := c.net.Leader(route.Root); root != nil {
		// The root's record is copied like any other, except while it names nodes that no longer answer.
		if len(c.net.Statuses(route.Root)) == 0 || slices.Contains(root.Former, v.Member(route.Root).ClusterID) {
			err = c.recordMembers(ctx, v.Member(route.Root), root)
		}
		own := c.net.Status()
		for _, table := range c.net.Tables() {
			switch since := f.differs[table]; {
			case !outdated(table, own, root):
				delete(f.differs, table)
			case since.IsZero():
				f.differs[table] = time.Now()
			case err == nil && time.Since(since) > differsFor:
				err = c.copy(ctx, table, "")
				delete(f.differs, table)
			}
		}
	}
	return err
}

// recordMembers stores the members that a cell's leader reports, if they have changed.
func (c *Control) recordMembers(ctx context.Context, known *network.Member, s *network.Status) error {
	if len(s.Nodes) == 0 || s.Level < c.net.View().MinLevel || known.ClusterID == s.ClusterID && slices.Equal(known.Nodes, s.Nodes) {
		return nil
	}
	_, err := c.editMember(ctx, known.ID, func(m *network.Member) error {
		if m.ClusterID == known.ClusterID {
			// Only the cell itself says which clusters it has replaced.
			m.ClusterID, m.Nodes = s.ClusterID, s.Nodes
			m.Replace(s.ClusterID, s.Former...)
		}
		return nil
	})
	return err
}
