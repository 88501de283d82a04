package control

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/desired"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/seal"
)

// This file turns management commands into versions of a topic's desired state.

// holderTimeout is how long a holder may take to confirm a version. It covers an election.
const holderTimeout = 3 * time.Second

// offer has all cells converge on the route, and records which did not and what their engines refused.
func (e *edit) offer() {
	cells := e.c.net.View().IDs()
	codes, failures := network.Each(cells, func(cell route.Cell) (errs.Code, error) {
		if cell != route.Root && !e.c.net.Up(cell) {
			return 0, network.Unavailable(cell)
		}
		timeout := copyTimeout
		if e.Holds(cell) {
			timeout = holderTimeout
		}
		ctx, cancel := context.WithTimeout(e.ctx, timeout)
		defer cancel()
		return e.c.net.Offer(ctx, cell, e.Route)
	})
	e.pending, e.refused = failed(cells, failures), cmp.Or(codes...)
}

// failed returns the cells that have an error.
func failed(cells []route.Cell, failures []error) (out []route.Cell) {
	for i, err := range failures {
		if err != nil {
			out = append(out, cells[i])
		}
	}
	return out
}

// pendingOf returns those of the cells that have not confirmed the last offer.
func (e *edit) pendingOf(cells []route.Cell) []route.Cell {
	return route.Without(cells, route.Without(cells, e.pending...)...)
}

// confirmed returns an error unless every holder has confirmed the last offer.
func (e *edit) confirmed() error {
	if pending := e.pendingOf(e.Holders()); len(pending) > 0 {
		return network.Unavailable(pending[0])
	}
	return nil
}

// importParts gives the route a desired state, or adds to it, from what its holders have.
// After an error the route is unchanged.
func (e *edit) importParts(parts []*part) error {
	state := cmp.Or(e.Desired.Clone(), new(desired.Topic))
	if !e.Desired.Active() {
		state.Version, state.Mode = e.Version+1, seal.Serving
	}
	for _, p := range parts {
		if p != nil {
			state.Import(e.Version+1, p.Settings, p.groups)
		}
	}
	err := checkSize(state, routeReserve/2)
	if err == nil {
		e.Desired = state
	}
	return err
}

// configure applies a management command to the desired state. request ends when its client has been
// answered, and a destructive command is then given up.
func (e *edit) configure(request context.Context, command engine.Command, implicit bool) (out manageResponse, err error) {
	holders := e.Holders()
	if exists, confirmed := e.discover(command); implicit && exists {
		out.mayDrop = !confirmed && e.Desired.TopicSettings().DropAcknowledged // the group may be a moment old
		return out, nil
	}
	before, trial := e.Desired.Clone(), e.Desired.Clone()
	if out.Code = trial.Apply(e.Version+1, command, nil); out.Code != errs.OK {
		if Missing(errs.Of(out.Code)) && len(e.c.up(holders)) == 0 {
			err = network.Unavailable(holders[0])
		}
		return out, err
	}
	set, isGroup := command.(*engine.GroupSet)
	if isGroup {
		if err := checkSize(trial, routeReserve); err != nil && !set.Seek {
			return out, err
		}
		if err := e.c.CheckGroup(e.ctx, e.Route, set, new(trial.Group(set.Group).GroupSettings())); err != nil {
			return out, err
		}
	}
	destructive := e.Desired.Destructive(command)
	if destructive {
		if err := e.fencePublishes(); err != nil {
			return out, err
		}
	}
	var ends desired.Positions
	if isGroup && set.Start.Kind == engine.StartEnd {
		ends, err = e.c.ends.read(e.ctx, e.c.net, e.Topic, holders)
	}
	if err = cmp.Or(err, request.Err()); destructive && err != nil {
		return out, e.unfence(err)
	}
	e.Desired.Mode = seal.Serving
	if e.Desired.Apply(e.Version+1, command, ends); !e.Desired.Exists() && !e.Pinned {
		e.Release()
	}
	if err := e.publish(); destructive && errors.Is(err, errOvertaken) {
		return out, notDone(err)
	} else if err != nil {
		return out, err
	}
	if created := isGroup && before.Group(set.Group) == nil; e.refused != errs.OK && (created || !destructive) {
		out.Code, before.Joined = e.refused, nil // every holder then takes the earlier settings again
		e.Desired = before
		if err = e.publish(); err == nil && created {
			network.Each(route.Without(holders, e.pending...), func(cell route.Cell) (any, error) {
				return nil, e.manage(cell, &engine.GroupDelete{Topic: e.Topic, Group: set.Group})
			})
		}
		return out, err
	}
	out.Pending = e.pendingOf(holders)
	out.mayDrop = len(out.Pending) > 0 && before.TopicSettings().DropAcknowledged
	return out, nil
}

// discover imports the topic or group of a command from the holders that are up, since a publish or a
// subscription may have created it. It reports whether the desired state and all of them have the group,
// and whether every holder has said so.
func (e *edit) discover(command engine.Command) (exists, confirmed bool) {
	q := engine.Query{Kind: engine.QueryGroup, Topic: e.Topic}
	switch c := command.(type) {
	case *engine.GroupSet:
		q.Group = c.Group
	case *engine.GroupDelete:
		q.Group = c.Group
	default:
		if q.Kind = engine.QueryTopic; e.Desired.Exists() {
			return false, false
		}
	}
	ctx, cancel := context.WithTimeout(e.ctx, copyTimeout)
	defer cancel()
	exists = e.Desired.Group(q.Group) != nil
	answers, failures := network.Each(e.c.up(e.Holders()), func(cell route.Cell) (engine.Answer, error) {
		return e.c.net.Query(ctx, cell, q)
	})
	for i, err := range failures {
		if err == nil || errs.CodeOf(err) == errs.GroupNotFound {
			e.Desired.Import(e.Version+1, engine.TopicSettings{}, answers[i].Groups)
		}
	}
	return exists && !slices.ContainsFunc(failures, Missing), len(failures) == len(e.Holders()) && cmp.Or(failures...) == nil
}

// fencePublishes fixes the end of the topic in every holder: each takes no message until it has the next
// version. After an error nothing has happened.
func (e *edit) fencePublishes() error {
	if down := route.Without(e.Holders(), e.c.up(e.Holders())...); len(down) > 0 {
		return network.Unavailable(down[0])
	}
	e.Desired.Version, e.Desired.Mode = e.Version+1, seal.Fenced
	if err := e.publish(); errors.Is(err, errOvertaken) {
		return err
	} else if err != nil {
		return notDone(err)
	}
	if err := e.confirmed(); err != nil {
		return e.unfence(err)
	}
	return nil
}

// unfence lets the holders take messages again, and returns the error for the command that is given up.
func (e *edit) unfence(cause error) error {
	_ = e.resume() // otherwise the root's leader does it
	return notDone(cause)
}

func (e *edit) resume() error {
	if !e.Desired.Fenced() {
		return nil
	}
	e.Desired.Version, e.Desired.Mode = e.Version+1, seal.Serving
	return e.publish()
}

func notDone(cause error) error {
	return errs.New(errs.CellUnavailable, "the command needs every cell of the topic, and nothing was changed: %s",
		errs.From(cause).Text()).With(cause)
}
