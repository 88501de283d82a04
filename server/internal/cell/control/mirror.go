package control

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// copyTimeout is how long a change waits for the other cells to copy it. A cell that misses it sees the difference in a heartbeat.
const copyTimeout = time.Second

// copyRequest names a document, or with an empty key a table.
type copyRequest struct{ Table, Key string }

var (
	askCopy  = network.Subject[copyRequest, bool]{Name: "copy", Repeatable: true}
	askAdopt = network.Subject[*route.Route, bool]{Name: "adopt", Repeatable: true}
)

// Distribute has the other cells copy a document, or with an empty key a table, from the root. It returns
// those that have not confirmed it.
func (c *Control) Distribute(ctx context.Context, table, key string) (pending []route.Cell) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	cells := route.Without(c.net.View().IDs(), route.Root)
	_, failures := network.EachUp(c.net, cells, func(cell route.Cell) (bool, error) {
		return askCopy.Ask(ctx, c.net, cell, copyRequest{table, key})
	})
	return failed(cells, failures)
}

func (c *Control) serveCopy(ctx context.Context, r copyRequest) (bool, error) {
	if c.net.View().Self == route.Root || !slices.Contains(c.net.Tables(), r.Table) {
		return false, errs.New(errs.BadRequest, "table %q is not copied to this cell", r.Table)
	}
	if err := c.copy(ctx, r.Table, r.Key); err != nil {
		return false, err
	}
	return true, c.net.Allows(ctx, network.ConfirmCopy)
}

// copy makes this cell's table, or one document of it, equal to the root's. It reads its own first and
// writes on condition, so that it cannot undo a concurrent, later copy.
func (c *Control) copy(ctx context.Context, table, key string) (err error) {
	for {
		if table == network.RoutesTable {
			err = c.copyRoutes(ctx, key)
		} else {
			err = c.copyStamped(ctx, table, nil) // all documents, because a stamp is about the whole table
		}
		if code := errs.CodeOf(err); code != errs.Conflict && code != errs.NotFound {
			return err
		}
	}
}

// storeLater stores the copies that this node has fetched from other cells.
func (c *Control) storeLater(ctx context.Context, _ *network.View) (err error) {
	for table, later := range c.net.LaterCopies() {
		err = cmp.Or(err, c.copyStamped(ctx, table, later))
	}
	return err
}

// outdated reports whether this cell must copy a table. A restored root that does not serve yet may have
// routes that were freed since, and has no stamps of its own.
func outdated(table string, own, root *network.Status) bool {
	differs := root.Digests[table] != own.Digests[table]
	if table == network.RoutesTable {
		return differs && root.Serving
	}
	return differs || root.Serving && own.Stamps[table].Root != root.ClusterID
}

// copyStamped replaces a table with a later copy, or with nil with the root's, and then its stamp.
func (c *Control) copyStamped(ctx context.Context, table string, later *network.Copy) error {
	unlock, err := c.lock(ctx, "table "+table) // no topic has this name
	if err != nil {
		return err
	}
	defer unlock()
	var stamp network.Stamp
	self := c.net.View().Self
	revision, err := c.net.Get(ctx, self, network.StampsTable, table, &stamp)
	if err != nil || later != nil && !later.Supersedes(stamp) {
		return err
	}
	// A late write in another cell is corrected from the root. In the root it would stay, so a new
	// revision of the stamp first fences the other nodes.
	var fence uint64
	if self == route.Root {
		if revision, err = c.net.Put(ctx, network.StampsTable, table, stamp, revision); err != nil {
			return err
		}
		fence = revision
	}
	own, err := c.net.Read(ctx, self, table, "")
	if err != nil {
		return err
	}
	// A copy that another node has finished meanwhile must not be undone.
	if now, err := c.net.Get(ctx, self, network.StampsTable, table, &stamp); err != nil || now != revision {
		return cmp.Or[error](err, errs.Of(errs.Conflict))
	}
	if later == nil {
		if later, err = c.cellCopy(ctx, route.Root, table); err != nil {
			return err
		}
	}
	if err := c.store(ctx, table, own, later.Documents, fence); err != nil {
		return err
	}
	_, err = c.net.Put(ctx, network.StampsTable, table, later.Stamp, revision)
	if fence != 0 || errs.CodeOf(err) != errs.Conflict {
		return err
	}
	// Two nodes have written at once, so the table is only as late as the earlier of their copies.
	revision, err = c.net.Get(ctx, self, network.StampsTable, table, &stamp)
	if err == nil && stamp.Root == later.Stamp.Root && stamp.Low > later.Stamp.Low {
		_, err = c.net.Put(ctx, network.StampsTable, table, later.Stamp, revision)
	}
	return cmp.Or[error](err, errs.Of(errs.Conflict))
}

// store writes the differences between two lists of documents. Deletions come last, so that a table of tokens is never empty in between.
// It fails with errs.Conflict unless fence is 0 or the revision of the table's stamp.
func (c *Control) store(ctx context.Context, table string, own, root []proto.StoredDocument, fence uint64) error {
	left := map[string]proto.StoredDocument{}
	for _, d := range own {
		left[d.Key] = d
	}
	var writes errgroup.Group
	writes.SetLimit(copyConcurrency)
	write := func(d proto.Document) {
		command := d.AppendTo(nil)
		if fence != 0 {
			command = (&seal.Command{Op: seal.Copy, Topic: table, Number: fence, Inner: command}).Encode()
		}
		writes.Go(func() error { _, err := c.net.Apply(ctx, c.net.View().Self, command); return err })
	}
	for _, d := range root {
		old, exists := left[d.Key]
		delete(left, d.Key)
		if !exists || !bytes.Equal(old.Value, d.Value) {
			write(proto.Document{Table: table, Key: d.Key, Value: d.Value, IfRevision: old.Revision, IfAbsent: !exists})
		}
	}
	if err := writes.Wait(); err != nil || table == network.CellsTable {
		return err
	}
	for _, d := range left {
		write(proto.Document{Table: table, Key: d.Key, Delete: true, IfRevision: d.Revision})
	}
	return writes.Wait()
}

// copyRoutes stores the root's route of a topic, or with "" all its routes, and returns to it those of
// which this cell has a later version.
func (c *Control) copyRoutes(ctx context.Context, topic string) error {
	own, err := c.net.ReadRoutes(ctx, c.net.View().Self, topic)
	if err != nil {
		return err
	}
	theirs, err := c.net.ReadRoutes(ctx, route.Root, topic)
	if err != nil {
		return err
	}
	pairs := map[string][2]network.Stored{}
	for _, r := range own {
		pairs[r.Topic] = [2]network.Stored{r}
	}
	for _, r := range theirs {
		pairs[r.Topic] = [2]network.Stored{pairs[r.Topic][0], r}
	}
	return network.Concurrently(maps.Values(pairs), copyConcurrency, func(pair [2]network.Stored) (err error) {
		if own, root := pair[0], pair[1]; root.Route == nil || own.Route != nil && own.Version > root.Version {
			err = c.returnRoute(ctx, own.Clone(), own.Revision)
		} else if own.Hash != root.Hash {
			_, err = c.net.PutRoute(ctx, own, root.Route)
		}
		return err
	})
}

// returnRoute offers the root a route that it lacks, as it does after a restore. If the root has freed
// the route instead, this cell stops taking the topic's messages and deletes its copy.
func (c *Control) returnRoute(ctx context.Context, r *route.Route, revision uint64) error {
	s, err := c.net.RootSeal(ctx, r.Topic)
	if err != nil {
		return err
	}
	if kept, err := askAdopt.Ask(ctx, c.net, route.Root, r); kept || err != nil {
		return err
	}
	switch {
	case s.Free() && s.Number > r.Version:
		err = c.net.ApplyRoute(ctx, released(r.Topic, s))
	case !r.Managed && r.Desired != nil:
		err = c.net.ApplyRoute(ctx, r)
	case r.Managed: // a restored root may never have seen the route, so the messages stay
		r.Epoch++
		err = (&edit{Route: r, c: c, ctx: ctx}).raise([]route.Cell{c.net.View().Self})
	}
	if err != nil {
		return err
	}
	_, err = c.net.Write(ctx, &proto.Document{Table: network.RoutesTable, Key: r.Topic, Delete: true, IfRevision: revision})
	return err
}

func (c *Control) serveAdopt(ctx context.Context, caller link.Key, newer *route.Route) (bool, error) {
	return c.adopt(ctx, newer, c.net.View().MemberWith(caller))
}

// adopt stores a cell's copy of a route if it is newer than the root's, and reports false if the root
// has freed the route. m is that cell, or nil if it is unknown.
func (c *Control) adopt(ctx context.Context, newer *route.Route, m *network.Member) (kept bool, _ error) {
	unseen := m != nil && m.Returned // the root cannot have freed the route
	if m != nil && !unseen && m.State == wire.CellJoining && hasMoved(newer) {
		// Only a deletion frees such a route. Without one, the cell's backup is later than the root's was.
		s, err := c.net.RootSeal(ctx, newer.Topic)
		if err != nil {
			return false, err
		}
		unseen = !deletedBy(newer, s.Deleted)
	}
	for {
		var installation network.Installation
		own, err := c.net.GetRoute(ctx, route.Root, newer.Topic)
		if err != nil || newer.Version <= own.Version {
			return true, err
		}
		if own.Revision == 0 && !unseen {
			_, err = c.net.Get(ctx, route.Root, network.CellsTable, network.InstallationKey, &installation)
			if err != nil || newer.Version <= installation.Freed.Version {
				return false, err
			}
		}
		if d := newer.Desired; d != nil && deletedBy(own.Route, d.Released) && c.net.View().RestoredRoot() {
			deletion := released(own.Topic, seal.Record{Number: d.Released, Epoch: own.Epoch + 1, Deleted: d.Released})
			deletion.Desired.Deleted = d.Released
			if err := c.net.ApplyRoute(ctx, deletion); err != nil {
				return false, err
			}
		}
		if _, err = c.net.PutRoute(ctx, own, newer); errs.CodeOf(err) != errs.Conflict {
			return true, err
		}
	}
}
