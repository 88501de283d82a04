package control

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// free deletes the routes that have been released, once every cell has confirmed that.
func (c *Control) free(ctx context.Context, v *network.View) error {
	if c.checkUp(v.IDs()) != nil {
		return nil
	}
	var mu sync.Mutex
	var unused []*edit
	failure := c.editAll(ctx, routesWhere(v, func(r *route.Route) bool { return r.Unused() || vacant(r) }), func(e *edit) error {
		if err := e.releaseVacant(); err != nil || !e.Unused() || e.stored.Revision == 0 {
			return err
		}
		if e.Desired != nil {
			e.offer()
		}
		if len(e.pending) == 0 {
			mu.Lock()
			defer mu.Unlock()
			unused = append(unused, e)
		}
		return nil
	})
	if len(unused) == 0 {
		return failure
	}
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	err := c.editInstallation(ctx, func(i *network.Installation) error {
		for _, e := range unused {
			i.Freed.Cover(e.Version, e.Epoch)
		}
		return nil
	})
	if err != nil {
		return err
	}
	defer c.Distribute(ctx, network.RoutesTable, "")
	return cmp.Or(failure, network.Concurrently(slices.Values(unused), copyConcurrency, func(e *edit) error {
		_, err := c.net.Write(ctx, &proto.Document{Table: network.RoutesTable, Key: e.Topic, Delete: true, IfRevision: e.stored.Revision})
		return err
	}))
}

// vacant reports whether a route may serve no purpose: its topic was deleted while it was pinned or
// before it had a desired state, or it has never left the root.
func vacant(r *route.Route) bool {
	return r.Desired.Active() && !r.Unfinished() && !r.SettingsLost && (!r.Desired.Exists() && !r.Pinned || neverMoved(r))
}

func neverMoved(r *route.Route) bool {
	return r.ChangedAt.IsZero() && slices.Equal(r.Holders(), []route.Cell{route.Root})
}

// releaseVacant releases a vacant route, unless a publish has created its topic again.
func (e *edit) releaseVacant() error {
	if !vacant(e.Route) {
		return nil
	}
	if !neverMoved(e.Route) {
		if err := e.fencePublishes(); err != nil {
			return err
		}
		parts, err := e.c.readParts(e.ctx, e.Holders(), e.Topic)
		if err = cmp.Or(err, e.importParts(parts)); err != nil {
			return e.unfence(err)
		}
		if e.Desired.Exists() {
			return e.resume()
		}
	}
	e.Release()
	return e.publish()
}

// released returns the last version of the route that has left a free seal.
func released(topic string, s seal.Record) *route.Route {
	r := &route.Route{Topic: topic, Version: s.Number - 1}
	r.Release()
	r.Version, r.Epoch, r.Desired.Released = s.Number, s.Epoch, s.Deleted
	return r
}

// deletedBy reports whether a deletion at that version has reached a route's topic.
func deletedBy(r *route.Route, release uint64) bool {
	return hasMoved(r) && r.Version < release
}

func hasMoved(r *route.Route) bool { return r.Managed && !r.ChangedAt.IsZero() }

// repeatReleases applies in a restored root the releases that the other cells' seals record.
func (c *Control) repeatReleases(ctx context.Context, others []*network.Member) error {
	latest, used := map[string]seal.Record{}, map[string]bool{}
	for _, m := range others {
		documents, err := c.net.Read(ctx, m.ID, seal.Table, "")
		if err != nil {
			return err
		}
		for _, d := range documents {
			if s := seal.DecodeRecord(d.Value); s.Free() && s.Number > latest[d.Key].Number {
				latest[d.Key] = s
			} else if s.Mode == seal.Serving && (m.State != wire.CellJoining || m.Returned) {
				used[d.Key] = true // the cell may have taken messages since
			}
		}
	}
	return network.Concurrently(maps.Keys(latest), copyConcurrency, func(topic string) error {
		_, err := c.edit(ctx, topic, func(e *edit) error {
			s := latest[topic]
			if e.stored.Revision == 0 { // the next cell to be restored needs the root's seal
				return c.net.ApplyRoute(e.ctx, released(topic, s))
			}
			if used[topic] || !deletedBy(e.Route, s.Deleted) {
				return nil
			}
			e.Route = released(topic, s)
			e.Desired.Deleted = s.Deleted
			return e.publish()
		})
		return err
	})
}
