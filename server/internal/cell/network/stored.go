package network

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/desired"
	"tercet.dev/tercet/server/internal/cell/route"
)

// This file reads and writes the documents of routes. It transfers only the groups that have changed.

// readConcurrency is how many routes' groups are read at once.
const readConcurrency = 64

// Stored is an immutable route, with the revision and hash of its document in one cell.
type Stored struct {
	*route.Route
	Revision, Hash uint64
}

type reader = documents.Query

// Reader returns Query for one cell.
func (n *Network) Reader(ctx context.Context, cell route.Cell) func(proto.Query) (proto.Answer, error) {
	return func(q proto.Query) (proto.Answer, error) { return n.QueryAs(ctx, cell, q, false) }
}

// ReadRoutes reads a cell's route of a topic, or with "" all its routes, linearizably.
func (n *Network) ReadRoutes(ctx context.Context, cell route.Cell, topic string) ([]Stored, error) {
	routes, _, err := n.readRoutes(n.Reader(ctx, cell), topic, false)
	return routes, err
}

// GetRoute is ReadRoutes for one topic. Without a document, it returns the default route at revision 0.
func (n *Network) GetRoute(ctx context.Context, cell route.Cell, topic string) (Stored, error) {
	routes, err := n.ReadRoutes(ctx, cell, topic)
	return append(routes, Stored{Route: &route.Route{Topic: topic, Placement: route.In(route.Root)}})[0], err
}

// readRoutes reads routes with their groups, and returns the digest of their documents too. With newest,
// the view's route stands in for an earlier one.
func (n *Network) readRoutes(query reader, topic string, newest bool) ([]Stored, uint64, error) {
	rows, err := documents.Read(query, RoutesTable, topic)
	if err != nil {
		return nil, 0, err
	}
	v, routes, partial := n.View(), make([]Stored, len(rows)), []*Stored{}
	for i, d := range rows {
		r, own, known := &routes[i], v.stored[d.Key], v.Route(d.Key)
		if own.Hash == xxhash.Sum64(d.Value) {
			*r = Stored{own.Route, d.Revision, own.Hash}
		} else if err := r.decode(d); err != nil {
			return nil, 0, err
		} else if newest && r.Version < known.Version {
			r.Route = known
		} else if !r.Desired.Complete(known.Desired) {
			partial = append(partial, r)
		}
	}
	err = Concurrently(slices.Values(partial), readConcurrency, func(r *Stored) error {
		return r.readGroups(query, cmp.Or(v.stored[r.Topic].Route, route.Default))
	})
	return slices.DeleteFunc(routes, func(r Stored) bool { return r.Revision == 0 }), digest(rows), err
}

func (r *Stored) decode(d proto.StoredDocument, groups ...proto.StoredDocument) error {
	*r = Stored{new(route.Route), d.Revision, xxhash.Sum64(d.Value)}
	err := json.Unmarshal(d.Value, r.Route)
	for i := 0; i < len(groups) && err == nil; i++ {
		r.Desired.Groups = append(r.Desired.Groups, new(desired.Group))
		err = r.Desired.Groups[i].UnmarshalJSON(groups[i].Value)
	}
	return err
}

// readGroups reads the route again, in one snapshot with the groups that have changed since base. The
// revision becomes 0 if the route has been deleted.
func (r *Stored) readGroups(read reader, base *route.Route) error {
	for _, base := range []*route.Route{base, route.Default} {
		a, err := query.With(read, query.Documents{Table: seal.GroupsTable, Key: r.Topic, Since: base.Version})
		r.Revision = 0
		if len(a.Documents) == 0 {
			return err
		}
		if err := r.decode(a.Documents[0], a.Documents[1:]...); err != nil || r.Desired.Complete(base.Desired) {
			return err
		}
	}
	return fmt.Errorf("the groups of topic %s do not match the checksum in its route", r.Topic)
}

// PutRoute replaces a route in this cell, or fails with errs.Conflict. old is zero for a new route.
func (n *Network) PutRoute(ctx context.Context, old Stored, r *route.Route) (Stored, error) {
	if !r.Desired.Split() {
		revision, err := n.Put(ctx, RoutesTable, r.Topic, r, old.Revision)
		return Stored{Route: r, Revision: revision}, err
	}
	w := seal.RouteWrite{Route: encode(r.Since(math.MaxUint64)), Groups: r.Desired.Writes(cmp.Or(old.Route, route.Default).Desired)}
	command := seal.Command{Op: seal.StoreRoute, Topic: r.Topic, Epoch: old.Revision, Number: r.Version, Inner: w.Encode()}
	reply, err := n.Apply(ctx, n.View().Self, command.Encode())
	return Stored{Route: r, Revision: reply.Revision}, err
}

// storeRoute writes a route to this cell's table, unless that has the same or a later version.
func (n *Network) storeRoute(ctx context.Context, r *route.Route) error {
	for v := n.View(); v.Self != route.Root && cmp.Or(v.stored[r.Topic].Route, route.Default).Version < r.Version; v = n.View() {
		old, err := n.GetRoute(ctx, v.Self, r.Topic)
		if err == nil && old.Version < r.Version {
			_, err = n.PutRoute(ctx, old, r)
		}
		if errs.CodeOf(err) != errs.Conflict {
			return err
		}
	}
	return nil
}
