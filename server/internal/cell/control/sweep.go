package control

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/bucket"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// sweep forgets expired keys, and drops the draining cells that hold nothing of their topics.
func (c *Control) sweep(ctx context.Context, v *network.View) error {
	for topic, r := range v.Routes {
		if r.SettingsLost {
			c.note(r.Home, topic, "it has lost its settings and groups, and takes no messages; "+
				"create its groups again, then run tercet topic create with its settings", evacuateRetry)
		}
		if len(r.Draining)+len(r.Past) > 0 && !r.Unfinished() && ctx.Err() == nil {
			if _, err := c.edit(ctx, topic, (*edit).sweep); err != nil {
				c.log.Debug("cannot check a topic's draining cells", "topic", topic, "error", err)
			}
		}
	}
	return nil
}

func (e *edit) sweep() error {
	if e.Unfinished() {
		return nil
	}
	var dropped []route.Cell
	changed := false
	for _, cell := range e.c.up(e.Holders()) {
		if !slices.Contains(e.Draining, cell) && !slices.ContainsFunc(e.Past, func(p route.Past) bool { return slices.Contains(p.Open, cell) }) {
			continue
		}
		state, err := e.c.net.Seal(e.ctx, cell, e.Topic)
		if err != nil {
			return err
		}
		part, err := e.c.readPart(e.ctx, cell, e.Topic)
		if err != nil {
			return err
		}
		needed := !part.empty()
		expire := func(until map[route.Cell]int64, now int64) {
			if at, ok := until[cell]; ok && min(at, now) <= state.Now {
				delete(until, cell)
				changed = true
			} else if ok {
				needed = true
			}
		}
		if part.empty() {
			state.KeyedUntil = 0
		}
		for _, p := range e.Past {
			expire(p.Idempotent, state.IdempotentUntil)
			expire(p.Keyed, state.KeyedUntil)
		}
		if !needed && slices.Contains(e.Draining, cell) && !e.rateNeeds(cell, part) {
			dropped = append(dropped, cell)
		}
	}
	if !changed && dropped == nil {
		return nil
	}
	for _, cell := range dropped {
		if err := e.retire(cell); err != nil {
			return err
		}
	}
	e.Draining = route.Without(e.Draining, dropped...)
	e.dropSpent()
	if err := e.publish(); err != nil {
		return err
	}
	for _, cell := range dropped {
		if err := e.manage(cell, &proto.TopicDelete{Topic: e.Topic}); err != nil && !Missing(err) {
			return err // an empty topic stays behind, which nothing shows
		}
		e.step("dropped")
	}
	return nil
}

// rateNeeds reports whether the deliveries of an empty cell still count against a group's rate.
func (e *edit) rateNeeds(cell route.Cell, p *part) bool {
	return p != nil && slices.ContainsFunc(p.groups, func(g proto.GroupInfo) bool {
		b := bucket.Group{Topic: e.Topic, Group: g.Name, PerDay: g.Settings.Extra.Get("rate").N, Burst: g.Settings.Extra.Get("burst").N}
		needs := b.Needs(e.ctx, e.c.net, e.Route, cell)
		if needs {
			e.c.note(cell, e.Topic, "its deliveries still count against the rate of group "+g.Name, evacuateRetry)
		}
		return needs
	})
}

// retire keeps the counters of a cell that is about to leave the route.
func (e *edit) retire(cell route.Cell) error {
	if !e.Desired.Active() {
		return nil
	}
	// A query leaves out the losses of the last moments, unless a log entry has come after them.
	if err := e.raise([]route.Cell{cell}); err != nil {
		return err
	}
	p, err := e.c.readPart(e.ctx, cell, e.Topic)
	if p != nil && err == nil {
		e.Desired.Retire(e.Version+1, route.Qualify(cell, p.Incarnation), &p.TopicInfo, p.groups)
		if err = checkSize(e.Desired, routeReserve/2); err != nil {
			e.c.note(cell, e.Topic, errs.From(err).Text(), evacuateRetry)
		}
	}
	return err
}

// evacuateRetry is the pause before a refused move from a draining cell is tried again. Each attempt may pause publishing.
const evacuateRetry = 10 * time.Second

// evacuator moves the topics of draining cells to other cells.
type evacuator struct {
	c *Control
	// next has the time of the next attempt for each topic whose move was refused.
	next map[string]time.Time
}

func (ev *evacuator) pass(ctx context.Context, v *network.View) error {
	c := ev.c
	maps.DeleteFunc(ev.next, func(_ string, at time.Time) bool { return time.Now().After(at) })
	for _, cell := range v.IDs(wire.CellDraining) {
		for topic, r := range v.Routes {
			if _, waits := ev.next[topic]; waits || !slices.Contains(r.Open, cell) || ctx.Err() != nil {
				continue
			}
			_, err := c.Change(ctx, topic, fmt.Sprintf("cell %d is being drained", cell), func(r *route.Route) (route.Placement, error) {
				rest := route.Without(r.Open, c.net.View().IDs(wire.CellDraining)...)
				switch {
				case len(rest) == len(r.Open):
					return r.Placement, nil
				case r.Pinned:
					return r.Placement, refuse("", "it is pinned")
				case len(rest) == 0:
					return route.In(c.leastLoaded(ctx)), nil
				}
				return r.Over(rest, r.Keys), nil
			})
			if err != nil {
				c.note(cell, topic, errs.From(err).Text(), evacuateRetry*2)
			}
			if errs.CodeOf(err) == errs.Precondition {
				ev.next[topic] = time.Now().Add(evacuateRetry)
			}
		}
	}
	return nil
}
