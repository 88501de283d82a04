package control

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/desired"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// This file turns management commands into versions of a topic's desired state.

// holderTimeout is how long a holder may take to confirm a version. It covers an election.
const holderTimeout = 3 * time.Second

// offer has cells converge on a route. It returns those that did not, and what an engine has refused.
func (c *Control) offer(ctx context.Context, r *route.Route, cells []route.Cell) (pending []route.Cell, refused errs.Code) {
	codes, failures := network.Each(cells, func(cell route.Cell) (errs.Code, error) {
		if cell != route.Root && !c.net.Up(cell) {
			return 0, network.Unavailable(cell)
		}
		timeout := copyTimeout
		if r.Holds(cell) {
			timeout = holderTimeout
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return c.net.Offer(ctx, cell, r)
	})
	return failed(cells, failures), cmp.Or(codes...)
}

func (e *edit) offer() { e.pending, e.refused = e.c.offer(e.ctx, e.Route, e.c.net.View().IDs()) }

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
func (e *edit) configure(request context.Context, command proto.Command, implicit bool) (out manageResponse, err error) {
	holders := e.Holders()
	set, isGroup := command.(*proto.GroupSet)
	unknown := isGroup && e.Desired.Group(set.Group) == nil // a subscription may have created it in some holders
	exists, silent := e.discover(command)
	if implicit && exists {
		out.mayDrop = len(silent) > 0 && e.Desired.TopicSettings().DropAcknowledged // the group may be a moment old
		return out, nil
	}
	before, trial := e.Desired.Clone(), e.Desired.Clone()
	if out.Code = trial.Apply(e.Version+1, command, nil); out.Code != errs.OK {
		if Missing(errs.Of(out.Code)) && len(silent) > 0 && (len(silent) == len(holders) || e.Desired.Destructive(command)) {
			err = network.Unavailable(silent[0]) // it may have the topic or group
		}
		return out, err
	}
	if !validAt(e.c.net.View().Level(), command) {
		return out, errs.New(errs.Unsupported, "a setting needs a feature level that not every cell has reached").
			WithHint("upgrade every cell, then run tercet cluster finalize")
	}
	if isGroup {
		if err := checkSize(trial, routeReserve); err != nil && !set.Seek {
			return out, err
		}
		if err := e.c.CheckGroup(e.ctx, e.Route, set, new(trial.Group(set.Group).GroupSettings())); err != nil {
			return out, err
		}
	}
	// An engine may have no room for an exclusion, and a late refusal would be silent.
	needsAll := isGroup && addsExclusion(before.Group(set.Group), trial.Group(set.Group))
	if err := e.c.checkUp(holders); needsAll && err != nil {
		return out, notDone(err)
	}
	destructive := e.Desired.Destructive(command)
	if destructive {
		if err := e.fencePublishes(); err != nil {
			return out, err
		}
	}
	var created []*proto.GroupSet
	if implicit { // before the ends are read, which must be after their requests began
		created = e.waitingGroups(set)
	}
	var ends desired.Positions
	if isGroup && set.Start.Kind == proto.StartEnd {
		ends, err = e.c.updateEnds(e.ctx, e.Topic, e.Holders())
	}
	if err = cmp.Or(err, request.Err()); destructive && err != nil {
		return out, e.unfence(err)
	}
	e.Desired.Mode = seal.Serving
	e.Desired.Apply(e.Version+1, command, ends)
	if !e.Desired.Exists() && !e.Pinned {
		e.Release()
	}
	created = e.addGroups(created, ends)
	if isGroup && before.Group(set.Group) == nil {
		created = append(created, set)
	}
	owed := created
	if unknown && before.Group(set.Group) != nil {
		owed = append(slices.Clip(created), &proto.GroupSet{Group: set.Group})
	}
	e.recordMissed(owed, route.Without(holders, e.c.up(holders)...))
	if err := e.publish(); destructive && overtaken(err) {
		return out, notDone(err)
	} else if err != nil {
		return out, err
	}
	if needsAll && e.confirmed() != nil {
		e.refused = errs.CellUnavailable
	}
	if e.refused != errs.OK && (len(created) > 0 || !destructive) {
		out.Code, before.Joined = e.refused, nil // every holder then takes the earlier settings again
		e.Desired = before
		if err := e.publish(); err != nil {
			return out, errs.New(errs.OutcomeUnknown, "a cell refused the change, and undoing it in the others failed").With(err)
		}
		network.Each(route.Without(holders, e.pending...), func(cell route.Cell) (any, error) {
			return nil, network.Concurrently(slices.Values(created), copyConcurrency, func(set *proto.GroupSet) error {
				return e.manage(cell, &proto.GroupDelete{Topic: e.Topic, Group: set.Group})
			})
		})
		return out, nil
	}
	out.Pending = e.pendingOf(holders)
	if e.recordMissed(owed, out.Pending) {
		if err := e.save(); err != nil {
			return out, errs.New(errs.OutcomeUnknown, "the group was created, but not every cell has it yet").With(err)
		}
	}
	out.mayDrop = len(out.Pending) > 0 && before.TopicSettings().DropAcknowledged
	return out, nil
}

// validAt reports whether a feature level has the settings of a command.
func validAt(level uint32, command proto.Command) bool {
	switch c := command.(type) {
	case *proto.GroupSet:
		return c.Settings == nil || settings.ValidGroup(level, c.Settings, c.Also)
	case *proto.TopicSet:
		return c.Settings == nil || settings.Topics.Accepts(level, c.Settings, c.Settings.Extra, c.Also)
	}
	return true
}

// addsExclusion reports whether a change excludes a further deployment. old is nil for a new group.
func addsExclusion(old, changed *desired.Group) bool {
	if old == nil {
		return false
	}
	excluded := old.GroupSettings().ExcludeDeployments
	return slices.ContainsFunc(changed.GroupSettings().ExcludeDeployments, func(name string) bool {
		return !slices.Contains(excluded, name)
	})
}

// waitingGroups returns the other new groups of the topic whose first receives wait at this node, and that
// start where first does. Versions are written one at a time, so they share one.
func (e *edit) waitingGroups(first *proto.GroupSet) (sets []*proto.GroupSet) {
	for request := range e.c.creating.Range {
		command, _ := proto.DecodeCommand(request.(*manageRequest).Command) // its own request reports an error
		set, ok := command.(*proto.GroupSet)
		if !ok || set.Topic != e.Topic || set.Group == first.Group {
			continue
		}
		if set.Start == first.Start && e.Desired.Group(set.Group) == nil {
			sets = append(sets, set)
		}
	}
	// One that a subscription has created in some holder must be imported instead.
	missing, _ := network.Each(sets, func(set *proto.GroupSet) (*proto.GroupSet, error) {
		_, failures := e.ask(e.c.up(e.Holders()), query.Group{Topic: e.Topic, Group: set.Group})
		if slices.ContainsFunc(failures, func(err error) bool { return !Missing(err) }) {
			return nil, nil
		}
		return set, nil
	})
	return slices.DeleteFunc(missing, func(set *proto.GroupSet) bool { return set == nil })
}

// addGroups adds new groups to the next version if they fit, and returns those that it has added.
func (e *edit) addGroups(sets []*proto.GroupSet, ends desired.Positions) (added []*proto.GroupSet) {
	state := e.Desired.Clone()
	for _, set := range sets {
		if state.Group(set.Group) == nil && state.Apply(e.Version+1, set, ends) == errs.OK {
			added = append(added, set)
		}
	}
	if added == nil || checkSize(state, routeReserve) != nil {
		return nil
	}
	e.Desired = state
	return added
}

// ask runs a query in some cells.
func (e *edit) ask[A any, R query.Request[A]](cells []route.Cell, r R) ([]A, []error) {
	ctx, cancel := context.WithTimeout(e.ctx, copyTimeout)
	defer cancel()
	return network.Each(cells, func(cell route.Cell) (A, error) { return e.c.net.Query(ctx, cell, r) })
}

// discover imports the topic or group of a command from the holders that are up, since a publish or a
// subscription may have created it. It reports whether the desired state and all of them have the group,
// and which holders have not answered.
func (e *edit) discover(command proto.Command) (exists bool, silent []route.Cell) {
	q, ofGroup := query.Group{Topic: e.Topic}, true
	switch c := command.(type) {
	case *proto.GroupSet:
		q.Group = c.Group
	case *proto.GroupDelete:
		q.Group = c.Group
	default:
		ofGroup = false
		if e.Desired.Exists() {
			return false, nil
		}
	}
	exists = e.Desired.Group(q.Group) != nil
	up, silent := e.c.up(e.Holders()), e.Holders()
	var groups []proto.GroupInfo
	var failures []error
	if ofGroup {
		groups, failures = e.ask(up, q)
	} else {
		_, failures = e.ask(up, query.Topic{Name: e.Topic})
	}
	for i, err := range failures {
		if err == nil || Missing(err) {
			silent = route.Without(silent, up[i])
		}
		if err == nil && ofGroup {
			e.Desired.Import(e.Version+1, proto.TopicSettings{}, groups[i:i+1])
		} else if err == nil || errs.CodeOf(err) == errs.GroupNotFound {
			e.Desired.Import(e.Version+1, proto.TopicSettings{}, nil)
		}
	}
	return exists && !slices.ContainsFunc(failures, Missing), silent
}

// fencePublishes fixes the end of the topic in every holder: each takes no message until it has the next
// version. After an error nothing has happened.
func (e *edit) fencePublishes() error {
	if err := e.c.checkUp(e.Holders()); err != nil {
		return err
	}
	e.Desired.Version, e.Desired.Mode = e.Version+1, seal.Fenced
	if err := e.publish(); overtaken(err) {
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
