package control

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// This file lets a restored root continue from the latest copy of each stamped table.

func (c *Control) stampedTables() []string {
	return append([]string{network.CellsTable}, c.net.Shared()...)
}

// stampBackup stamps a detached root's tables with the index at which it left the former root's
// log. If that root was still joining, they have their stamps already. Tables from before the
// first stamps get none, so that every copy is later.
func (c *Control) stampBackup(ctx context.Context, v *network.View) error {
	former := v.Member(route.Root)
	if former.State == wire.CellJoining || !v.Versioned {
		return nil
	}
	takeovers, err := c.net.Read(ctx, route.Root, seal.TakeoversTable, "")
	if err != nil {
		return err
	}
	slices.SortFunc(takeovers, func(a, b proto.StoredDocument) int { return cmp.Compare(a.Revision, b.Revision) })
	next := 1 + slices.IndexFunc(takeovers, func(d proto.StoredDocument) bool { return d.Key == former.ClusterID })
	var end uint64
	if next < len(takeovers) {
		end, _ = strconv.ParseUint(string(takeovers[next].Value), 10, 64) // with 0, any copy is later
	}
	return network.Concurrently(slices.Values(c.stampedTables()), copyConcurrency, func(table string) error {
		var s network.Stamp
		revision, err := c.net.Get(ctx, route.Root, network.StampsTable, table, &s)
		if err == nil && s.Root != former.ClusterID {
			s = network.Stamp{Root: former.ClusterID, Low: end, High: end, Generation: s.Generation + 1}
			_, err = c.net.Put(ctx, network.StampsTable, table, s, revision)
		}
		return err
	})
}

// askStamp returns the stamp of one of the root's tables. A restored root first adopts the caller's
// copy, so that no cell replaces that with an earlier one.
var askStamp = network.Subject[string, network.Stamp]{Name: "stamp", Repeatable: true}

func (c *Control) serveStamp(ctx context.Context, caller link.Key, table string) (network.Stamp, error) {
	m := c.net.View().MemberWith(caller)
	if m == nil || !slices.Contains(c.stampedTables(), table) {
		return network.Stamp{}, errs.Of(errs.BadRequest)
	}
	if c.net.View().RestoredRoot() {
		if err := c.adoptFrom(ctx, m.ID, table); err != nil {
			return network.Stamp{}, err
		}
	}
	return c.net.RootStamp(ctx, table)
}

// cellCopy reads a cell's table and its stamp linearizably.
func (c *Control) cellCopy(ctx context.Context, cell route.Cell, table string) (*network.Copy, error) {
	return network.CopyBetween(func() (s network.Stamp, err error) {
		if cell == route.Root {
			return askStamp.Ask(ctx, c.net, cell, table)
		}
		_, err = c.net.Get(ctx, cell, network.StampsTable, table, &s)
		return s, err
	}, c.net.Reader(ctx, cell), table)
}

// adoptTables adopts the copies of the cells that answer, and reports whether all have.
func (c *Control) adoptTables(ctx context.Context) bool {
	for {
		members := c.net.View().Cells[1:]
		_, failures := network.Each(members, func(m *network.Member) (any, error) {
			for _, table := range c.stampedTables() {
				if err := c.adoptFrom(ctx, m.ID, table); err != nil {
					c.log.Debug("cannot adopt a cell's table now", "cell", m.ID, "table", table, "error", err)
					return nil, err
				}
			}
			return nil, nil
		})
		if c.net.Load(ctx) != nil {
			return false
		}
		// A copy may have named other cells.
		if slices.EqualFunc(members, c.net.View().Cells[1:], func(a, b *network.Member) bool { return a.ClusterID == b.ClusterID }) {
			return cmp.Or(failures...) == nil
		}
	}
}

func (c *Control) adoptFrom(ctx context.Context, cell route.Cell, table string) error {
	theirs, err := c.cellCopy(ctx, cell, table)
	if err != nil {
		return err
	}
	return c.adoptCopy(ctx, table, theirs)
}

// adoptCopy stores a cell's copy in a restored root, if it is later than the root's.
func (c *Control) adoptCopy(ctx context.Context, table string, theirs *network.Copy) error {
	if theirs.Stamp.Root == "" { // the cell has copied nothing yet, or only under 0.3.0
		return nil
	}
	var installation network.Installation
	for _, d := range theirs.Documents {
		if table == network.CellsTable && d.Key == network.InstallationKey {
			_ = json.Unmarshal(d.Value, &installation) // mergeCells reports an error
		}
	}
	if err := checkLevel(c.net.Level(), installation); err != nil {
		return err
	}
	// A cell has confirmed only the changes up to Low, so the highest Low has every confirmed one.
	theirs.Stamp.High = theirs.Stamp.Low
	for {
		var root network.Member
		_, err := c.net.Get(ctx, route.Root, network.CellsTable, network.MemberKey(route.Root), &root)
		switch {
		case err != nil || root.State != wire.CellJoining:
			return err
		case table == network.CellsTable:
			err = c.mergeCells(ctx, theirs)
		default:
			err = c.copyStamped(ctx, table, theirs)
		}
		if code := errs.CodeOf(err); code != errs.Conflict && code != errs.NotFound {
			return err
		}
	}
}

// mergeCells adopts a copy of the table of cells record by record, since a restored root has
// changes of its own there.
func (c *Control) mergeCells(ctx context.Context, theirs *network.Copy) error {
	unlock, err := c.lock(ctx, "table "+network.CellsTable)
	if err != nil {
		return err
	}
	defer unlock()
	var stamp network.Stamp
	revision, err := c.net.Get(ctx, route.Root, network.StampsTable, network.CellsTable, &stamp)
	if err != nil {
		return err
	}
	later := theirs.Supersedes(stamp)
	err = network.Concurrently(slices.Values(theirs.Documents), copyConcurrency, func(d proto.StoredDocument) error {
		if d.Key == network.InstallationKey {
			// Freed stays, or the routes from after the backup would count as freed.
			return mergeDocument(ctx, c, d, func(own *network.Installation, other network.Installation) {
				own.Regional = own.Regional || other.Regional
				own.Raise(other.MinLevel)
				if later {
					own.Balancer = other.Balancer
				}
			})
		}
		return mergeDocument(ctx, c, d, func(own *network.Member, other network.Member) {
			if own.Key == nil {
				*own = other
			} else if bytes.Equal(own.Key, other.Key) {
				own.Merge(other, later)
			}
		})
	})
	if err == nil && later {
		_, err = c.net.Put(ctx, network.StampsTable, network.CellsTable, theirs.Stamp, revision)
	}
	return err
}

// mergeDocument merges a document into the root's table of cells. own is zero if the root lacks it.
func mergeDocument[T any](ctx context.Context, c *Control, d proto.StoredDocument, merge func(own *T, other T)) error {
	var own, other T
	revision, err := c.net.Get(ctx, route.Root, network.CellsTable, d.Key, &own)
	if err = cmp.Or(err, json.Unmarshal(d.Value, &other)); err != nil {
		return err
	}
	merged := own
	merge(&merged, other)
	if !reflect.DeepEqual(merged, own) {
		_, err = c.net.Put(ctx, network.CellsTable, d.Key, merged, revision)
	}
	return err
}

// handOver puts the adopted tables in force in every cell, since any may have missed a revocation.
func (c *Control) handOver(ctx context.Context) error {
	v := c.net.View()
	for _, cell := range route.Without(v.IDs(), route.Root) {
		if err := c.advancePastSeals(ctx, cell); err != nil {
			return err
		}
	}
	err := inEach(route.Without(v.IDs(), route.Root), func(cell route.Cell) error {
		tables := c.net.Shared()
		if v.Member(cell).State == wire.CellJoining {
			tables = c.net.Tables()
		}
		for _, table := range tables {
			if _, err := askCopy.Ask(ctx, c.net, cell, copyRequest{Table: table}); err != nil {
				return err
			}
		}
		return nil
	})
	_ = c.loadEverywhere(ctx) // a node that is down loads the tokens when it returns
	return err
}
