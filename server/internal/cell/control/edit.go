package control

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/cell/desired"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// An edit is one node's work on one route, which it has read from the root's log.
type edit struct {
	*route.Route
	c          *Control
	ctx        context.Context
	controller controller
	// stored is the version in the root's table.
	stored network.Stored
	// pending are the cells that did not confirm the last offer, and refused is what an engine refused of it.
	pending []route.Cell
	refused errs.Code
}

// errOvertaken means that another node has changed the route, and has taken over its unfinished work.
var errOvertaken = errs.New(errs.OutcomeUnknown, "another node changed the topic's route at the same time").With(errStaleRoute)

var errStaleRoute = errors.New("the route has a later version")

// overtaken reports whether err is or wraps errOvertaken. errors.Is would match it by its code, and so
// take a write that may have been applied for one that was refused.
func overtaken(err error) bool { return errors.Is(err, errStaleRoute) }

// edit runs work on a topic's route, and returns the route as work has left it. It first waits for a change that another node is making,
// since two that kept taking it over from each other would never finish.
func (c *Control) edit(ctx context.Context, topic string, work func(*edit) error) (*route.Route, error) {
	return c.editAfter(ctx, topic, sighting{}, work)
}

// editAll runs work on many routes, and returns the first error.
func (c *Control) editAll(ctx context.Context, routes []*route.Route, work func(*edit) error) error {
	return network.Concurrently(slices.Values(routes), copyConcurrency, func(r *route.Route) error {
		_, err := c.edit(ctx, r.Topic, work)
		return err
	})
}

// editAfter is edit for a caller that has already watched the route.
func (c *Control) editAfter(ctx context.Context, topic string, seen sighting, work func(*edit) error) (*route.Route, error) {
	if v := c.net.View(); v.Cells == nil || v.Self != route.Root {
		return nil, refuse("add a cell first: tercet cell add", "this cluster is not the first cell of an installation")
	} else if v.Isolated() {
		return nil, c.net.Allows(ctx, network.Serve)
	}
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	unlock, err := c.lock(ctx, topic)
	if err != nil {
		return nil, err
	}
	defer unlock()
	for {
		stored, err := c.net.GetRoute(ctx, route.Root, topic)
		if err != nil {
			return nil, err
		}
		c.net.Learn(stored.Route)
		e := &edit{Route: stored.Clone(), c: c, ctx: ctx, stored: stored, controller: c.controllerOf(stored.Route)}
		if e.Version != seen.version {
			seen = sighting{e.Version, time.Now()}
		}
		if (e.Change != nil || e.Desired.Fenced()) && time.Since(seen.since) < abandonedAfter {
			syncutil.Sleep(ctx, 20*time.Millisecond) // the next read fails if ctx has ended
			continue
		}
		if err = work(e); !overtaken(err) || e.stored != stored {
			return e.Route, err
		}
	}
}

// save stores the route under the next version, unless another node has changed it.
func (e *edit) save() error {
	if e.Version == 0 {
		var i network.Installation
		if _, err := e.c.net.Get(e.ctx, route.Root, network.CellsTable, network.InstallationKey, &i); err != nil {
			return err
		}
		e.Version, e.Epoch = i.Freed.Version, i.Freed.Epoch
		s, err := e.c.net.RootSeal(e.ctx, e.Topic)
		if err != nil {
			return err
		}
		if s.Free() && s.Number <= e.Version { // a cell may return from a backup with the freed route
			e.Desired = released(e.Topic, s).Desired
		}
	}
	e.Version++
	if e.Desired.Active() {
		e.Desired.SetHolders(e.Version, e.Holders())
		e.Desired.Checksum = e.Desired.Sum()
	}
	stored, err := e.c.net.PutRoute(e.ctx, e.stored, e.Clone())
	switch errs.CodeOf(err) {
	case errs.OK:
		e.stored = stored
		e.c.net.Learn(stored.Route)
	case errs.Conflict:
		err = errOvertaken
	case errs.MessageTooLarge:
		err = errRouteTooLarge()
	case errs.Overloaded:
		if e.stored.Revision == 0 && len(e.c.net.View().Routes) >= limits.RoutesMax {
			err = refuse("deleting a topic that is no longer used frees its route", "%d topics have a route, which is the limit", limits.RoutesMax)
		}
	}
	return err
}

// routeReserve is the part of limits.RouteBytesMax that settings and groups leave free, so that a full
// route can still be fenced and changed.
const routeReserve = 128 << 10

// checkSize returns an error unless a desired state leaves that many bytes of its route free.
func checkSize(state *desired.Topic, free int) error {
	if state.Size() > limits.RouteBytesMax-free {
		return errRouteTooLarge()
	}
	return nil
}

func errRouteTooLarge() error {
	return refuse("delete the groups that are not used", "the topic's settings and groups do not fit the %d bytes of a route", limits.RouteBytesMax)
}

// publish saves the route, and waits briefly until the other cells have it.
func (e *edit) publish() error {
	err := e.save()
	if err == nil && e.Desired != nil {
		e.offer()
	} else if err == nil {
		e.c.Distribute(e.ctx, network.RoutesTable, e.Topic)
	}
	return err
}

func (e *edit) step(name string) {
	e.c.log.Info("route change", "topic", e.Topic, "step", name, "epoch", e.Epoch, "open", e.Open, "draining", e.Draining)
}

// finish does the route's unfinished work.
func (e *edit) finish() error {
	if err := e.resume(); err != nil {
		return err
	}
	if removed := e.c.net.View().Removed; e.Uses(removed) {
		e.controller.forgetHolders(e, removed)
		e.Reason, e.ChangedAt = "one of its cells was removed by force", e.c.node.WallTime().UTC()
		if err := e.publish(); err != nil {
			return err
		}
	}
	if e.Change != nil {
		if err := e.change(); err != nil {
			return err
		}
	}
	_, err := e.applyCommands()
	return cmp.Or(err, e.sealPast())
}

func (versioned) forgetHolders(e *edit, lost []route.Cell) { e.Forget(lost) }

func (versioned) release(e *edit) { e.Release() }

// send applies a seal command in a cell, and returns a result code other than OK as an error. inner may be nil.
func (e *edit) send(cell route.Cell, op seal.Op, number uint64, inner []byte) error {
	command := seal.Command{Op: op, Topic: e.Topic, Epoch: e.Epoch, Number: number, Inner: inner}
	_, err := e.c.net.Apply(e.ctx, cell, command.Encode())
	return err
}

// manage applies a management command in a cell under the route's version.
func (e *edit) manage(cell route.Cell, inner proto.Command) error {
	err := e.send(cell, seal.Manage, e.Version, inner.AppendTo(nil))
	if errs.CodeOf(err) == errs.KeyChanged {
		return errOvertaken
	}
	return err
}

// raise raises the seals of cells to the route's epoch.
func (e *edit) raise(cells []route.Cell) error {
	return inEach(cells, func(cell route.Cell) error { return e.send(cell, seal.Raise, 0, nil) })
}
