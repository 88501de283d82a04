package control

import (
	"cmp"
	"context"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/desired"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/seal"
	"tercet.dev/tercet/raft"
)

// This file manages the routes of an installation that has a cell below feature level 5. They have no
// desired state: the holders have the configuration, and commands wait in the route.

// commandsMax bounds the commands of one topic that wait for a cell.
const commandsMax = 100

// enableVersions records that routes may have a desired state, once every cell is at feature level 5.
func (c *Control) enableVersions(ctx context.Context) error {
	v := c.net.View()
	older := func(cell route.Cell) bool {
		s := c.net.Leader(cell)
		return s == nil || s.Level < feature.Level5
	}
	if v.Versioned || c.node.FeatureLevel() < feature.Level5 || slices.ContainsFunc(route.Without(v.IDs(), route.Root), older) {
		return nil
	}
	return c.editInstallation(ctx, func(i *network.Installation) error { i.Versioned = true; return nil })
}

func unversioned(r *route.Route) bool { return r.Managed && r.Desired == nil }

// upgradeRoutes gives each route a desired state as soon as it can have one.
func (c *Control) upgradeRoutes(ctx context.Context, v *network.View) error {
	if err := c.enableVersions(ctx); err != nil || !v.Versioned {
		return err
	}
	return c.editAll(ctx, routesWhere(v, unversioned), (*edit).upgrade)
}

// upgrade gives the route a desired state if all its holders are up and have applied its commands.
func (e *edit) upgrade() error {
	if !unversioned(e.Route) || !e.c.net.View().Versioned || e.Change != nil || len(e.c.up(e.Holders())) < len(e.Holders()) {
		return nil
	}
	if _, err := e.applyCommands(); err != nil {
		return err
	}
	parts, err := e.c.readParts(e.ctx, append([]route.Cell{e.Home}, route.Without(e.Holders(), e.Home)...), e.Topic)
	if err != nil {
		return err
	}
	if err := e.importParts(parts); err != nil { // it stays manageable, so that groups can be deleted
		e.c.note(e.Home, e.Topic, errs.From(err).Text(), evacuateRetry)
		return nil
	}
	return e.publish()
}

// record adds a command to the route and applies it.
func (e *edit) record(command engine.Command, implicit bool) (errs.Code, error) {
	up := e.c.up(e.Holders())
	if down := route.Without(e.Holders(), up...); len(down) > 0 && (!implicit || len(up) == 0 || len(e.Commands) >= commandsMax) {
		return 0, network.Unavailable(down[0])
	}
	if down := route.Without(e.Holders(), up...); len(down) > 0 {
		// The cell might drop the new group's messages before it has the group.
		a, err := e.c.net.Query(e.ctx, up[0], engine.Query{Kind: engine.QueryTopic, Topic: e.Topic})
		if err != nil && !Missing(err) || err == nil && a.Topics[0].Settings.DropAcknowledged {
			return 0, network.Unavailable(down[0])
		}
	}
	var last desired.Positions
	if set, ok := command.(*engine.GroupSet); ok {
		found, failures := network.Each(up, func(cell route.Cell) (engine.Answer, error) {
			return e.c.net.Query(e.ctx, cell, engine.Query{Kind: engine.QueryGroup, Topic: e.Topic, Group: set.Group})
		})
		if implicit && cmp.Or(failures...) == nil {
			return errs.OK, nil
		}
		var after engine.GroupSettings
		if i := slices.Index(failures, nil); i >= 0 {
			after = found[i].Groups[0].OwnSettings()
			if implicit { // a restored cell lacks the group, and must not get it with other settings
				after.NotBefore, set.Settings, set.Start = 0, &after, engine.Start{}
			}
		}
		after = desired.Patched(after, set)
		if err := e.c.CheckGroup(e.ctx, e.Route, set, &after); err != nil {
			return 0, err
		}
		// A cell may apply the command late, so the end becomes a fixed position.
		if set.Start.Kind == engine.StartEnd {
			var err error
			if last, err = e.c.updateEnds(e.ctx, e.Topic, e.Holders()); err != nil && set.Seek {
				return 0, notDone(err)
			}
			set.Start = engine.Start{}
		}
	}
	if new(desired.Topic).Destructive(command) {
		return e.applyOnce(route.Command{Bytes: command.AppendTo(nil), After: last})
	}
	number := e.Version + 1
	e.Commands = append(e.Commands, route.Command{Number: number, Bytes: command.AppendTo(nil), After: last})
	if err := e.save(); err != nil {
		return 0, err
	}
	codes, err := e.applyCommands()
	if code, applied := codes[number]; err == nil || implicit && applied {
		return code, nil
	}
	return 0, errs.New(errs.OutcomeUnknown, "the change is recorded, and some cells will apply it later: %s", errs.From(err).Text())
}

// applyOnce applies a destructive command in each holder now or never, since a cell that applied it late
// would lose the messages that it has taken meanwhile.
func (e *edit) applyOnce(command route.Command) (errs.Code, error) {
	if _, err := e.applyCommands(); err != nil {
		return 0, notDone(err)
	}
	if err := e.save(); err != nil {
		return 0, err
	}
	_, failures := network.Each(e.Holders(), func(cell route.Cell) (any, error) {
		return nil, e.send(cell, seal.ManageOnce, e.Version, command.For(cell))
	})
	e.c.Distribute(e.ctx, network.RoutesTable, e.Topic)
	if i := slices.IndexFunc(failures, func(err error) bool { return err != nil && !Missing(err) }); i >= 0 {
		failure := errs.New(errs.OutcomeUnknown, "cell %d may not have applied the command: %s", e.Holders()[i], errs.From(failures[i]).Text())
		failure.Hint = "repeat it when all cells are up"
		return 0, failure
	}
	if slices.Contains(failures, nil) {
		return errs.OK, nil
	}
	return errs.CodeOf(failures[0]), nil
}

// applyCommands applies the recorded commands in order in each holder, and removes those that all have applied. It returns the result code
// of each command that some cell has applied: OK if it succeeded in any.
func (e *edit) applyCommands() (map[uint64]errs.Code, error) {
	if len(e.Commands) == 0 {
		return nil, nil
	}
	results, failures := network.Each(e.Holders(), func(cell route.Cell) (codes []errs.Code, _ error) {
		if !e.c.net.Up(cell) {
			return nil, network.Unavailable(cell)
		}
		for _, c := range e.Commands {
			command := seal.Command{Op: seal.ManageOnce, Topic: e.Topic, Epoch: e.Epoch, Number: c.Number, Inner: c.For(cell)}
			reply, err := e.c.net.Propose(e.ctx, cell, raft.Proposal{Command: command.Encode()})
			if err != nil {
				return codes, err
			}
			if reply.Code == errs.KeyChanged { // an earlier attempt applied it
				reply.Code = errs.OK
			}
			codes = append(codes, reply.Code)
		}
		return codes, nil
	})
	merged, everywhere := map[uint64]errs.Code{}, len(e.Commands)
	for _, codes := range results {
		everywhere = min(everywhere, len(codes))
		for i, code := range codes {
			if _, known := merged[e.Commands[i].Number]; !known || code == errs.OK {
				merged[e.Commands[i].Number] = code
			}
		}
	}
	if everywhere > 0 {
		e.Commands = e.Commands[everywhere:]
		_ = e.publish() // otherwise the commands are sent again, without effect
	}
	return merged, cmp.Or(failures...)
}

// copySettings gives a cell the settings and groups of a part, which was read from the cell source. New
// groups start at the beginning.
func (e *edit) copySettings(cell route.Cell, p *part, source route.Cell) error {
	if p == nil {
		return nil
	}
	if err := e.manage(cell, &engine.TopicSet{Topic: e.Topic, Create: true, Settings: &p.Settings}); err != nil {
		return err
	}
	err := network.Concurrently(slices.Values(p.groups), copyConcurrency, func(g engine.GroupInfo) error {
		own := g.OwnSettings()
		own.NotBefore = 0
		return e.manage(cell, &engine.GroupSet{Topic: e.Topic, Group: g.Name, Create: true, Settings: &own})
	})
	if err != nil {
		return err
	}
	return e.copyOverrides(cell, p, source)
}

// catchUp gives a cell that may have been restored the topic's current seal, settings and groups.
func (e *edit) catchUp(cell route.Cell) error {
	own, err := e.c.readPart(e.ctx, cell, e.Topic)
	if err != nil || own == nil && !e.Holds(cell) && cell != route.Root {
		return err
	}
	if !e.Holds(cell) && !own.empty() {
		e.Draining = route.Union(e.Draining, []route.Cell{cell})
		if err := e.publish(); err != nil {
			return err
		}
	}
	current, source, err := e.otherPart(cell)
	if err != nil {
		return err
	}
	if e.Holds(cell) && own == nil && current == nil {
		state, err := e.c.net.Seal(e.ctx, cell, e.Topic)
		if err == nil && state.Epoch < e.Epoch { // otherwise the cell has deleted the topic
			e.loseSettings()
			err = e.publish()
		}
		if err != nil {
			return err
		}
	}
	// The commands that wait are applied first, because a higher number would fence them.
	for _, command := range e.Commands {
		if err := e.send(cell, seal.ManageOnce, command.Number, command.For(cell)); errs.CodeOf(err) == errs.CellUnavailable {
			return err
		}
	}
	if err := e.raise([]route.Cell{cell}); err != nil {
		return err
	}
	return e.copySettings(cell, current, source)
}

// otherPart returns the part from which a holder can copy the topic's settings, or nil.
func (e *edit) otherPart(cell route.Cell) (*part, route.Cell, error) {
	for _, source := range route.Without(e.Holders(), cell) {
		if e.Holds(cell) && (source == route.Root || e.c.net.Up(source)) {
			if p, err := e.c.readPart(e.ctx, source, e.Topic); p != nil || err != nil {
				return p, source, err
			}
		}
	}
	return nil, 0, nil
}

// loseSettings stops publishes, which would create the topic with default settings.
func (e *edit) loseSettings() {
	e.SettingsLost, e.Epoch = true, e.Epoch+1
	e.c.log.Warn("a topic has lost its settings with its cell, and takes no messages until it is created again", "topic", e.Topic)
}

// regainSettings undoes loseSettings once a command has configured or deleted the topic.
func (e *edit) regainSettings(command []byte, code errs.Code) error {
	kind := engine.Kind(command[0])
	if !e.SettingsLost || kind != engine.CmdTopicDelete && (kind != engine.CmdTopicSet || code != errs.OK) {
		return nil
	}
	e.SettingsLost = false
	return e.publish()
}
