package control

import (
	"cmp"
	"context"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/desired"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// level4 is the controller of the routes that release 0.3.0 has stored, at feature level 4. They have no desired
// state: the holders have the configuration, and commands wait in the route. upgrade migrates a route once all its
// holders are up. Until then, or while its groups are too large, it must stay manageable in its old form.
type level4 struct{ *Control }

// commandsMax bounds the commands of one topic that wait for a cell.
const commandsMax = 100

func (level4) release(*edit) {}

func (level4) manage(_ context.Context, e *edit, command proto.Command, implicit bool) (manageResponse, error) {
	code, err := e.record(command, implicit)
	return manageResponse{Code: code}, err
}

func (level4) addHolders(e *edit, s survey, added []route.Cell) error {
	return e.announce(s, added, func(cell route.Cell) error {
		if err := e.clear(cell); err != nil {
			return err
		}
		return e.copySettings(cell, s.parts[0])
	})
}

func (level4) forgetHolders(e *edit, lost []route.Cell) {
	left := route.Without(e.Holders(), lost...)
	e.Forget(lost)
	if len(left) == 0 {
		e.loseSettings()
	}
}

func unversioned(r *route.Route) bool { return r.Managed && r.Desired == nil }

// upgradeRoutes gives each route a desired state as soon as it can have one.
func (c *Control) upgradeRoutes(ctx context.Context, v *network.View) error {
	if err := c.raiseLevel(ctx); err != nil {
		return err
	}
	return c.editAll(ctx, routesWhere(v, unversioned), level4{c}.upgrade)
}

// upgrade gives the route a desired state if all its holders are up and have applied its commands.
func (level4) upgrade(e *edit) error {
	if !unversioned(e.Route) || e.Change != nil || e.c.checkUp(e.Holders()) != nil {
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
	e.controller = versioned{e.c}
	return e.publish()
}

// record adds a command to the route and applies it.
func (e *edit) record(command proto.Command, implicit bool) (errs.Code, error) {
	up := e.c.up(e.Holders())
	if down := route.Without(e.Holders(), up...); len(down) > 0 {
		if !implicit || len(up) == 0 || len(e.Commands) >= commandsMax {
			return 0, network.Unavailable(down[0])
		}
		// The cell might drop the new group's messages before it has the group.
		t, err := e.c.net.Query(e.ctx, up[0], query.Topic{Name: e.Topic})
		if err != nil && !Missing(err) || t.Settings.DropAcknowledged {
			return 0, network.Unavailable(down[0])
		}
	}
	var last desired.Positions
	if set, ok := command.(*proto.GroupSet); ok {
		found, failures := network.Each(up, func(cell route.Cell) (proto.GroupInfo, error) {
			return e.c.net.Query(e.ctx, cell, query.Group{Topic: e.Topic, Group: set.Group})
		})
		if implicit && cmp.Or(failures...) == nil {
			return errs.OK, nil
		}
		var after proto.GroupSettings
		if i := slices.Index(failures, nil); i >= 0 {
			after = found[i].OwnSettings()
			if implicit { // a restored cell lacks the group, and must not get it with other settings
				after.NotBefore, set.Settings, set.Start = 0, &after, proto.Start{}
			}
		}
		after = desired.Patched(after, set)
		if err := e.c.CheckGroup(e.ctx, e.Route, set, &after); err != nil {
			return 0, err
		}
		// A cell may apply the command late, so the end becomes a fixed position.
		if set.Start.Kind == proto.StartEnd {
			var err error
			if last, err = e.c.updateEnds(e.ctx, e.Topic, e.Holders()); err != nil && set.Seek {
				return 0, notDone(err)
			}
			set.Start = proto.Start{}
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
		return 0, errs.New(errs.OutcomeUnknown, "cell %d may not have applied the command: %s", e.Holders()[i], errs.From(failures[i]).Text()).
			WithHint("repeat it when all cells are up")
	}
	if slices.Contains(failures, nil) {
		return errs.OK, nil
	}
	return errs.CodeOf(failures[0]), nil
}

// dropDestructive removes the purges, seeks and deletions that 0.3.0 has left waiting in the route. They
// would reach the messages that a cell has taken since.
func (e *edit) dropDestructive() error {
	waiting := len(e.Commands)
	e.Commands = slices.DeleteFunc(e.Commands, func(c route.Command) bool {
		var what string
		command, _ := proto.DecodeCommand(c.Bytes) // the cell reports a malformed command
		switch command := command.(type) {
		case *proto.Purge:
			what = "purge"
		case *proto.TopicDelete:
			what = "deletion"
		case *proto.GroupDelete:
			what = "deletion of group " + command.Group
		case *proto.GroupSet:
			if command.Seek {
				what = "seek of group " + command.Group
			}
		}
		if what != "" {
			e.c.log.Warn("dropped a command that was waiting for a cell; repeat it if it is still wanted", "topic", e.Topic, "command", what)
		}
		return what != ""
	})
	if len(e.Commands) == waiting {
		return nil
	}
	return e.publish()
}

// applyCommands applies the recorded commands in order in each holder, and removes those that all have applied. It returns the result code
// of each command that some cell has applied: OK if it succeeded in any.
func (e *edit) applyCommands() (map[uint64]errs.Code, error) {
	if err := e.dropDestructive(); err != nil || len(e.Commands) == 0 {
		return nil, err
	}
	results, failures := network.EachUp(e.c.net, e.Holders(), func(cell route.Cell) (codes []errs.Code, _ error) {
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

// copySettings gives a cell the settings and groups of a part. New groups start at the beginning.
func (e *edit) copySettings(cell route.Cell, p *part) error {
	if p == nil {
		return nil
	}
	if err := e.manage(cell, &proto.TopicSet{Topic: e.Topic, Create: true, Settings: &p.Settings}); err != nil {
		return err
	}
	err := network.Concurrently(slices.Values(p.groups), copyConcurrency, func(g proto.GroupInfo) error {
		own := g.OwnSettings()
		own.NotBefore = 0
		return e.manage(cell, &proto.GroupSet{Topic: e.Topic, Group: g.Name, Create: true, Settings: &own})
	})
	if err != nil {
		return err
	}
	return e.copyOverrides(cell, p)
}

// catchUp gives a cell that may have been restored the seals, settings and groups of the routes of level 4.
func (c level4) catchUp(ctx context.Context, cell route.Cell) error {
	return c.editAll(ctx, routesWhere(c.net.View(), unversioned), func(e *edit) error { return e.catchUp(cell) })
}

func (e *edit) catchUp(cell route.Cell) error {
	if err := e.dropDestructive(); err != nil {
		return err
	}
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
	current, err := e.otherPart(cell)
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
	return e.copySettings(cell, current)
}

// otherPart returns the part from which a holder can copy the topic's settings, or nil.
func (e *edit) otherPart(cell route.Cell) (*part, error) {
	for _, source := range route.Without(e.Holders(), cell) {
		// The read fails if only other nodes reach the source. Its settings must not count as lost then.
		m := e.c.net.View().Member(source)
		if e.Holds(cell) && (source == route.Root || e.c.net.Up(source) || m != nil && m.State != wire.CellJoining && e.c.reachedByOthers(m)) {
			if p, err := e.c.readPart(e.ctx, source, e.Topic); p != nil || err != nil {
				return p, err
			}
		}
	}
	return nil, nil
}

// reachedByOthers reports whether a cell answers another cell's heartbeats, and not this node's.
func (c *Control) reachedByOthers(m *network.Member) bool {
	return len(c.net.Statuses(m.ID)) == 0 && slices.ContainsFunc(c.net.View().IDs(), func(cell route.Cell) bool {
		s := c.net.Leader(cell)
		return s != nil && slices.Contains(s.Reaches, m.ClusterID)
	})
}

// loseSettings stops publishes, which would create the topic with default settings.
func (e *edit) loseSettings() {
	e.SettingsLost, e.Epoch = true, e.Epoch+1
	e.c.log.Warn("a topic has lost its settings with its cell, and takes no messages until it is created again", "topic", e.Topic)
}

// regainSettings undoes loseSettings once a command has configured or deleted the topic.
func (e *edit) regainSettings(command []byte, code errs.Code) error {
	kind := proto.Kind(command[0])
	if !e.SettingsLost || kind != proto.CmdTopicDelete && (kind != proto.CmdTopicSet || code != errs.OK) {
		return nil
	}
	e.SettingsLost = false
	return e.publish()
}
