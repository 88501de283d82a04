package control

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
)

// copyTimeout is how long a change waits for the other cells to copy it. A cell that misses it sees the difference in a heartbeat.
const copyTimeout = time.Second

// copyRequest names a document, or with an empty key a table.
type copyRequest struct{ Table, Key string }

var (
	askCopy  = network.Subject[copyRequest, bool]{Name: "copy", Repeatable: true}
	askAdopt = network.Subject[*route.Route, bool]{Name: "adopt", Repeatable: true}
)

// Distribute has the cells that are up copy a document, or with an empty key a table, from the root.
func (c *Control) Distribute(ctx context.Context, table, key string) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	network.Each(route.Without(c.net.View().IDs(), route.Root), func(cell route.Cell) (bool, error) {
		if !c.net.Up(cell) {
			return false, nil
		}
		return askCopy.Ask(ctx, c.net, cell, copyRequest{table, key})
	})
}

func (c *Control) serveCopy(ctx context.Context, r copyRequest) (bool, error) {
	if c.net.View().Self == route.Root || !slices.Contains(c.net.Tables(), r.Table) {
		return false, errs.New(errs.BadRequest, "table %q is not copied to this cell", r.Table)
	}
	return true, c.copy(ctx, r.Table, r.Key)
}

// copy makes this cell's table, or one document of it, equal to the root's. It reads its own first and writes on condition, so that it
// cannot undo a concurrent, later copy.
func (c *Control) copy(ctx context.Context, table, key string) error {
	for {
		own, err := c.net.Read(ctx, c.net.View().Self, table, key)
		if err != nil {
			return err
		}
		root, err := c.net.Read(ctx, route.Root, table, key)
		if err == nil {
			err = c.store(ctx, table, own, root)
		}
		if code := errs.CodeOf(err); code != errs.Conflict && code != errs.NotFound {
			return err
		}
	}
}

// store writes the differences between two lists of documents. Deletions come last, so that a table of tokens is never empty in between.
func (c *Control) store(ctx context.Context, table string, own, root []engine.StoredDocument) error {
	left := map[string]engine.StoredDocument{}
	for _, d := range own {
		left[d.Key] = d
	}
	var writes errgroup.Group
	writes.SetLimit(copyConcurrency)
	write := func(d engine.Document) {
		writes.Go(func() error { _, err := c.net.Write(ctx, &d); return err })
	}
	for _, d := range root {
		old, exists := left[d.Key]
		if table == network.RoutesTable && exists && routeOf(old).Version > routeOf(d).Version {
			continue
		}
		if delete(left, d.Key); !exists || !bytes.Equal(old.Value, d.Value) {
			write(engine.Document{Table: table, Key: d.Key, Value: d.Value, IfRevision: old.Revision, IfAbsent: !exists})
		}
	}
	if err := writes.Wait(); err != nil || table == network.CellsTable {
		return err
	}
	for _, d := range left {
		if table == network.RoutesTable { // the root has been restored from a backup that is older than this route
			writes.Go(func() error { _, err := askAdopt.Ask(ctx, c.net, route.Root, routeOf(d)); return err })
		} else {
			write(engine.Document{Table: table, Key: d.Key, Delete: true, IfRevision: d.Revision})
		}
	}
	return writes.Wait()
}

func routeOf(d engine.StoredDocument) *route.Route {
	r := new(route.Route)
	_ = json.Unmarshal(d.Value, r) // a route that cannot be parsed has version 0, and is replaced
	return r
}

func (c *Control) serveAdopt(ctx context.Context, newer *route.Route) (bool, error) {
	_, err := c.edit(ctx, newer.Topic, func(e *edit) error {
		if newer.Version <= e.Version {
			return nil
		}
		e.Route = newer.Clone()
		e.Version-- // keep its version, so that another cell's copy is taken if that is newer still
		return e.save()
	})
	return true, err
}

// differsFor is how long a table's hash must differ from the root's before the whole table is copied. After every change it differs until
// the root's next heartbeat.
const differsFor = time.Second

// follower acts on the heartbeats of other cells' leaders: it records their members, and copies the root's tables that differ.
type follower struct {
	c *Control
	// differs has the time since which each table has differed.
	differs map[string]time.Time
}

func (f *follower) pass(ctx context.Context, v *network.View) {
	c := f.c
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	var err error
	if v.Self == route.Root {
		for _, m := range v.Cells {
			s := c.net.Leader(m.ID)
			if m.ID == route.Root {
				s = c.net.Status()
			}
			if s != nil && s.ClusterID == m.ClusterID {
				err = cmp.Or(err, c.recordMembers(ctx, m, s))
			}
		}
	} else if root := c.net.Leader(route.Root); root != nil {
		// The root's record is copied like any other, except while it names nodes that no longer answer.
		if len(c.net.Statuses(route.Root)) == 0 {
			err = c.recordMembers(ctx, v.Member(route.Root), root)
		}
		own := c.net.Status()
		for _, table := range c.net.Tables() {
			switch since := f.differs[table]; {
			case root.Digests[table] == own.Digests[table]:
				delete(f.differs, table)
			case since.IsZero():
				f.differs[table] = time.Now()
			case err == nil && time.Since(since) > differsFor:
				err = c.copy(ctx, table, "")
				delete(f.differs, table)
			}
		}
	}
	if err != nil {
		c.log.Debug("cannot update the copy of the cells' configuration", "error", err)
	}
}

// recordMembers stores the members that a cell's leader reports, if they have changed.
func (c *Control) recordMembers(ctx context.Context, known *network.Member, s *network.Status) error {
	if len(s.Nodes) == 0 || known.ClusterID == s.ClusterID && slices.Equal(known.Nodes, s.Nodes) {
		return nil
	}
	_, err := c.editMember(ctx, known.ID, func(m *network.Member) error {
		if m.ClusterID == known.ClusterID {
			m.ClusterID, m.Nodes = s.ClusterID, s.Nodes
		}
		return nil
	})
	return err
}
