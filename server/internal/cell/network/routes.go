package network

import (
	"context"
	"maps"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/cell/route"
)

// This file keeps the routes of the view. They come from this cell's table and from other cells, and
// the higher version wins.

// refreshTimeout bounds the read of one route.
const refreshTimeout = time.Second

// loadRoutes reads this cell's routes into the view, which keeps the newer of each stored and known route.
func (n *Network) loadRoutes(query reader) error {
	if n.View().Cells == nil {
		return nil
	}
	index := n.node.Status().AppliedIndex
	routes, sum, err := n.readRoutes(query, "", false)
	if err != nil {
		return err
	}
	n.update(func(v *View) bool {
		stored := make(map[string]Stored, len(routes))
		v.Routes = maps.Clone(v.Routes)
		for _, r := range routes {
			stored[r.Topic] = v.stored[r.Topic]
			if stored[r.Topic].Revision >= r.Revision {
				continue
			}
			stored[r.Topic] = r
			if r.Version >= v.Route(r.Topic).Version {
				v.Routes[r.Topic] = r.Route
			}
		}
		v.stored, v.routesDigest, v.routesIndex = stored, sum, index
		return true
	})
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
			found, _, err := n.readRoutes(n.Reader(ctx, cell), topic, true)
			if err == nil && len(found) > 0 {
				n.Learn(found[0].Route)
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
	for syncutil.Sleep(ctx, heartbeatEvery) {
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

// advance raises a cursor, and returns its previous value.
func (p *peers) advance(clusterID string, index uint64) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.cursors[clusterID]
	p.cursors[clusterID] = max(old, index)
	return old
}

// pullRoutes learns the routes that have changed in another cell. query reads a state at index or later.
func (n *Network) pullRoutes(m *Member, index uint64, query reader) error {
	from := n.peers.advance(m.ClusterID, 0)
	if index <= from {
		return nil
	}
	changed, _, err := n.readRoutes(func(q proto.Query) (proto.Answer, error) {
		if q.Table == RoutesTable {
			q.From = from
		}
		return query(q)
	}, "", true)
	if err != nil {
		return err
	}
	v := n.View()
	var routes []*route.Route
	for _, r := range changed {
		// Another cell may still have a route that the root has freed.
		if m.ID == route.Root || v.Routes[r.Topic] != nil || r.Version > v.Freed.Version {
			routes = append(routes, r.Route)
		}
	}
	n.Learn(routes...)
	n.peers.advance(m.ClusterID, index)
	return nil
}

// PullRoutes returns once the view has every route that the root had when it was called.
func (n *Network) PullRoutes(ctx context.Context) error {
	root := n.View().Member(route.Root)
	index, err := askIndex.AskLeader(ctx, n, route.Root, nil)
	if err != nil {
		return err
	}
	return n.pullRoutes(root, index, n.Reader(ctx, route.Root))
}
