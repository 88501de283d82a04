package network

import (
	"context"
	"encoding/json"
	"maps"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
)

// This file keeps the routes of the view. They come from this cell's table and from other cells, and
// the higher version wins.

// refreshTimeout bounds the read of one route.
const refreshTimeout = time.Second

// storedRoute describes a document in this cell's table of routes.
type storedRoute struct{ revision, version, hash uint64 }

// setRoutes keeps the newer of each stored and known route. The caller holds viewMu.
func (n *Network) setRoutes(v *View, documents []engine.StoredDocument) error {
	stored := make(map[string]storedRoute, len(documents))
	v.Routes = maps.Clone(v.Routes)
	for _, d := range documents {
		if stored[d.Key] = v.stored[d.Key]; stored[d.Key].revision >= d.Revision {
			continue
		}
		r := new(route.Route)
		if err := json.Unmarshal(d.Value, r); err != nil {
			return err
		}
		if r.Version >= v.Route(d.Key).Version {
			v.Routes[d.Key] = r
		}
		stored[d.Key] = storedRoute{d.Revision, r.Version, xxhash.Sum64(d.Value)}
	}
	v.stored = stored
	return nil
}

// Learn adds routes that were read elsewhere to the view, if they are newer.
func (n *Network) Learn(routes ...*route.Route) {
	n.update(func(v *View) (changed bool) {
		for _, r := range routes {
			if r.Version > v.Route(r.Topic).Version {
				if !changed {
					v.Routes, changed = maps.Clone(v.Routes), true
				}
				v.Routes[r.Topic] = r
			}
		}
		return changed
	})
}

// forget takes a route that the root does not have out of the view, if the root may have freed it.
func (n *Network) forget(r *route.Route) {
	n.update(func(v *View) bool {
		freed := v.Routes[r.Topic] == r && r.Version <= v.Freed.Version
		if freed {
			v.Routes = maps.Clone(v.Routes)
			delete(v.Routes, r.Topic)
			n.converged.Delete(r.Topic)
		}
		return freed
	})
}

// Refresh reads a topic's route after a cell has refused a command that was routed by stale, and returns
// the newest one known. The cell that refused normally has it, so the root need not be up.
func (n *Network) Refresh(ctx context.Context, topic string, stale *route.Route, from route.Cell) *route.Route {
	if n.View().Cells == nil {
		_ = n.Load(ctx) // this node lags behind its cluster's joining; the caller tries again after a failure
	}
	for _, cell := range []route.Cell{from, route.Root} {
		known := n.View().Route(topic)
		if known.Version != stale.Version || !n.Up(cell) {
			continue
		}
		_, _, _ = n.flights.Do(MemberKey(cell)+topic, func() (any, error) {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), refreshTimeout)
			defer cancel()
			r := new(route.Route)
			revision, err := n.Get(ctx, cell, RoutesTable, topic, r)
			if err == nil && revision != 0 {
				n.Learn(r)
			} else if err == nil && cell == route.Root {
				n.forget(known)
			}
			return nil, err
		})
	}
	return n.View().Route(topic)
}

// forgetFreed asks the root about each route that is in the view and not in this cell's table.
func (n *Network) forgetFreed(ctx context.Context) {
	for Sleep(ctx, heartbeatEvery) {
		v := n.View()
		if v.Freed.Version == 0 {
			continue
		}
		for topic, r := range v.Routes {
			if _, stored := v.stored[topic]; !stored && r.Version <= v.Freed.Version && ctx.Err() == nil {
				n.Refresh(ctx, topic, r, route.Root)
			}
		}
	}
}

// storeRoute writes a route to this cell's table, unless that has the same or a later version.
func (n *Network) storeRoute(ctx context.Context, r *route.Route) error {
	for v := n.View(); v.Self != route.Root && v.stored[r.Topic].version < r.Version; v = n.View() {
		var old struct{ Version uint64 }
		revision, err := n.Get(ctx, v.Self, RoutesTable, r.Topic, &old)
		if err == nil && old.Version < r.Version {
			_, err = n.Put(ctx, RoutesTable, r.Topic, r, revision)
		}
		if errs.CodeOf(err) != errs.Conflict {
			return err
		}
	}
	return nil
}

// routeCursors has, by cluster ID, the log index up to which this node has seen a cell's routes.
type routeCursors struct {
	mu   sync.Mutex
	seen map[string]uint64
}

// advance raises a cursor, and returns its previous value.
func (c *routeCursors) advance(clusterID string, index uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.seen[clusterID]
	c.seen[clusterID] = max(old, index)
	return old
}

// pullRoutes learns the routes that have changed in another cell. query reads a state at index or later.
func (n *Network) pullRoutes(m *Member, index uint64, query func(engine.Query) (engine.Answer, error)) error {
	from := n.cursors.advance(m.ClusterID, 0)
	if index <= from {
		return nil
	}
	documents, err := Documents(func(q engine.Query) (engine.Answer, error) { q.From = from; return query(q) }, RoutesTable, "")
	if err != nil {
		return err
	}
	var routes []*route.Route
	v := n.View()
	for _, d := range documents {
		if v.stored[d.Key].hash == xxhash.Sum64(d.Value) {
			continue
		}
		r := new(route.Route)
		if err := json.Unmarshal(d.Value, r); err != nil {
			return err
		}
		// Another cell may still have a route that the root has freed.
		if m.ID == route.Root || v.Routes[d.Key] != nil || r.Version > v.Freed.Version {
			routes = append(routes, r)
		}
	}
	n.Learn(routes...)
	n.cursors.advance(m.ClusterID, index)
	return nil
}

// PullRoutes returns once the view has every route that the root had when it was called.
func (n *Network) PullRoutes(ctx context.Context) error {
	root := n.View().Member(route.Root)
	index, err := n.RootIndex(ctx)
	if err != nil {
		return err
	}
	return n.pullRoutes(root, index, func(q engine.Query) (engine.Answer, error) { return n.Query(ctx, route.Root, q) })
}
