package control

import (
	"cmp"
	"context"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/seal"
	"tercet.dev/tercet/internal/settings"
	"tercet.dev/tercet/raft"
)

// commandsMax bounds the commands of one topic that wait for a cell.
const commandsMax = 100

type manageRequest struct {
	Topic   string
	Command []byte
	// Implicit is set for the creation of a group by its first receive. It goes ahead while a cell of the topic is down.
	Implicit bool
}

type manageResponse struct {
	Code  errs.Code
	Route *route.Route
}

var askManage = network.Subject[manageRequest, manageResponse]{Name: "manage"}

// Manage applies a TopicSet, TopicDelete, Purge, GroupSet or GroupDelete once in every cell of a topic, and returns its result code.
func (c *Control) Manage(ctx context.Context, topic string, command []byte) (errs.Code, error) {
	return c.askManage(ctx, manageRequest{Topic: topic, Command: command})
}

// CreateGroup creates a group in every cell of a topic, as its first receive would in a single cluster.
func (c *Control) CreateGroup(ctx context.Context, topic, group string, latest bool) error {
	create := engine.GroupSet{Topic: topic, Group: group, Create: true}
	if latest {
		create.Start.Kind = engine.StartEnd
	}
	command := create.AppendTo(nil)
	_, err, _ := c.refreshes.Do(string(command), func() (any, error) {
		code, err := c.askManage(context.WithoutCancel(ctx), manageRequest{topic, command, true})
		if err != nil { // the receive has leased nothing, whatever became of the group
			err = errs.New(errs.CellUnavailable, "the new consumer group cannot be created now: %s", errs.From(err).Text())
		} else if code != errs.OK {
			err = errs.Of(code)
		}
		return nil, err
	})
	return err
}

func (c *Control) askManage(ctx context.Context, request manageRequest) (errs.Code, error) {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	response, err := askManage.Ask(ctx, c.net, route.Root, request)
	if err == nil {
		c.net.Learn(response.Route)
	}
	return response.Code, err
}

func (c *Control) serveManage(ctx context.Context, request manageRequest) (out manageResponse, err error) {
	if err := c.net.Refusal(); err != nil {
		return out, err
	}
	out.Route, err = c.edit(context.WithoutCancel(ctx), request.Topic, func(e *edit) (err error) {
		if e.Change != nil {
			if err = e.change(); e.Change != nil || errs.CodeOf(err) == errs.OutcomeUnknown {
				return errs.New(errs.CellUnavailable, "the topic's route is being changed").With(err)
			}
		}
		if !e.Managed {
			reply, err := c.node.Propose(e.ctx, raft.Proposal{Command: request.Command})
			if out.Code = reply.Code; reply.Code == errs.Moved {
				return errOvertaken
			}
			return err
		}
		command, err := engine.DecodeCommand(request.Command)
		if err != nil {
			return errs.Of(errs.BadRequest).With(err)
		}
		out.Code, err = e.record(command, request.Implicit)
		return err
	})
	return out, err
}

// record adds a command to the route and applies it.
func (e *edit) record(command engine.Command, implicit bool) (errs.Code, error) {
	up := slices.DeleteFunc(slices.Clone(e.Holders()), func(cell route.Cell) bool { return !e.c.net.Up(cell) })
	if down := route.Without(e.Holders(), up...); len(down) > 0 && (!implicit || len(up) == 0 || len(e.Commands) >= commandsMax) {
		return 0, network.Unavailable(down[0])
	}
	var last map[route.Cell]engine.StreamID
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
		if set.Settings != nil && set.Only == 0 && set.Also == "" {
			after = *set.Settings
		} else if set.Settings != nil {
			settings.Groups.Selected(set.Only, set.Also).Copy(&after, set.Settings)
		}
		if err := e.c.CheckGroup(e.ctx, e.Route, set, &after); err != nil {
			return 0, err
		}
		// A cell may apply the command late, and must not skip what it has stored meanwhile, so the end becomes a fixed position. Clocks
		// differ between cells, so the time is only for those that do not answer.
		if set.Start.Kind == engine.StartEnd {
			set.Start = engine.Start{Kind: engine.StartTime, Time: e.c.node.WallTime().UnixMilli() + 1}
			last = e.lastIDs(up)
		}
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
	return 0, errs.New(errs.OutcomeUnknown, "the change is recorded, and some cells will apply it later, also to the messages that they take until then: %s", errs.From(err).Text())
}

// lastIDs returns the stream ID of the topic's last message in each of the cells that answers. It is zero if the cell lacks the topic.
func (e *edit) lastIDs(cells []route.Cell) map[route.Cell]engine.StreamID {
	answers, failures := network.Each(cells, func(cell route.Cell) (engine.Answer, error) {
		return e.c.net.Query(e.ctx, cell, engine.Query{Kind: engine.QueryTopic, Topic: e.Topic})
	})
	ids := map[route.Cell]engine.StreamID{}
	for i, cell := range cells {
		if failures[i] == nil {
			ids[cell] = answers[i].Topics[0].Last
		} else if Missing(failures[i]) {
			ids[cell] = engine.StreamID{}
		}
	}
	return ids
}

// CheckGroup refuses a command that would make a group deliver by key, from messages whose keys are split between cells. s has the
// settings that the group would get.
func (c *Control) CheckGroup(ctx context.Context, r *route.Route, set *engine.GroupSet, s *engine.GroupSettings) error {
	if !r.SplitsKeys() || !ByKey(s) && !set.Seek {
		return nil
	}
	parts, err := c.readParts(ctx, r.Holders(), r.Topic)
	if err != nil {
		return err
	}
	// Until the earlier placement is sealed, its cells may get more messages.
	exists, was, older := false, false, r.Unsealed() != nil
	for _, p := range parts {
		older = older || p.Delayed > 0
		if i := slices.IndexFunc(p.groups, func(g engine.GroupInfo) bool { return g.Name == set.Group }); i >= 0 {
			g := &p.groups[i]
			exists, was, older = true, ByKey(&g.Settings), older || g.Parked > 0 || !set.Seek && g.Ready+uint64(g.Unsettled) > 0
		}
	}
	replays := (set.Seek || !exists) && set.Start.Kind != engine.StartEnd
	if replays && (was || ByKey(s)) || older && !was && ByKey(s) {
		return refuse("start the group at the end while the topic has no delayed messages, or wait until the earlier messages have expired",
			"the topic's message keys have moved to other cells, so order and limits per key cannot hold for the messages from before")
	}
	return nil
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
