package cell

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

const (
	// rerouteMax is how long a command waits for a route that its cell accepts.
	rerouteMax = 5 * time.Second
	// reroutePause is the pause before a route that has not changed is read again.
	reroutePause = 20 * time.Millisecond
)

// A target is a cell, and the epoch of the route by which a message goes there.
type target struct {
	cell  route.Cell
	epoch uint64
}

// publish is a command that stores messages, on its way to the cells that must store them.
type publish struct {
	r     *Router
	ctx   context.Context
	p     raft.Proposal
	topic string
	route *route.Route
	// marked is the route for which markStored has run.
	marked *route.Route
	// command is decoded when it is needed, and keys is set only if the route makes the keys matter.
	command proto.Command
	keys    []keys
	// first is set if the client says that this is its first attempt, and some key is generated.
	first bool
	// upload is the cell that has the parts, if the command commits an upload.
	upload *route.Cell
	// avoid lists the open cells that could not take these messages without keys.
	avoid    []route.Cell
	deadline time.Time
	// diverted is set once the topic has been moved out of a full cell.
	diverted bool
}

func (r *Router) publish(ctx context.Context, p raft.Proposal, topic string) (raft.Reply, error) {
	x := publish{r: r, ctx: ctx, p: p, topic: topic, route: r.net.View().Route(topic)}
	if proto.Kind(p.Command[0]) != proto.CmdHold {
		return x.run()
	}
	hold := decode[*proto.Hold](p.Command)
	if commit, ok := hold.Publish.(*proto.UploadCommit); ok {
		x.commits(commit)
		x.p = with(p, hold)
	}
	c := r.consumers.get(topic, hold.Group, "")
	if _, err := r.limitOf(ctx, c, x.route, 0); errs.CodeOf(err) == errs.GroupNotFound {
		_ = r.control.CreateGroup(ctx, topic, hold.Group, false) // otherwise the message is stored and not held
	}
	reply, err := x.run()
	if len(reply.Deliveries) > 0 {
		if code, err := r.admit(ctx, c, 0, &reply); len(reply.Deliveries) == 0 {
			reply.Codes = []errs.Code{cmp.Or(errs.CodeOf(err), code)}
		}
	}
	return reply, err
}

// upload sends a step of an upload to the cell that opened it.
func (r *Router) upload(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	var cell route.Cell
	command := decode[proto.Command](p.Command)
	switch c := command.(type) {
	case *proto.UploadPart:
		cell, c.Upload = route.Split(c.Upload)
	case *proto.UploadAbort:
		cell, c.Upload = route.Split(c.Upload)
	case *proto.UploadCommit:
		topic, _ := seal.UploadOf(ctx)
		x := publish{r: r, ctx: ctx, topic: topic, route: r.net.View().Route(topic)}
		x.commits(c)
		x.p = with(p, c)
		return x.run()
	}
	if cell != route.Root {
		p = with(p, command)
	}
	return r.net.Propose(ctx, cell, p)
}

// commits binds the publish to the cell of an upload, and gives the command that cell's own ID for it.
func (x *publish) commits(c *proto.UploadCommit) {
	x.upload = new(route.Cell)
	*x.upload, c.Upload = route.Split(c.Upload)
}

// tick applies a schedule's publish, which only the root can make atomic with the schedule's cursor.
func (r *Router) tick(ctx context.Context, p raft.Proposal, topic string) (raft.Reply, error) {
	if err := r.CheckSchedule(topic); err != nil {
		return raft.Reply{}, err
	}
	x := publish{r: r, ctx: ctx, p: p, topic: topic, route: r.net.View().Route(topic)}
	return x.send(target{route.Root, x.route.Epoch}, p.Command)
}

// messagesOf returns the messages that a command stores. They share their headers with it.
func messagesOf(command proto.Command) []proto.NewMessage {
	switch c := command.(type) {
	case *proto.Hold:
		return messagesOf(c.Publish)
	case *proto.Publish:
		return c.Messages
	case *proto.UploadCommit:
		return []proto.NewMessage{c.Message}
	}
	return nil
}

// readKeys decodes the command.
func (x *publish) readKeys() {
	x.command = decode[proto.Command](x.p.Command)
	messages := messagesOf(x.command)
	x.keys = make([]keys, len(messages))
	for i := range messages {
		x.keys[i] = keysOf(&messages[i])
	}
	if c, ok := x.command.(*proto.UploadOpen); ok {
		_, key := seal.UploadOf(x.ctx)
		x.keys = []keys{{message: key, idempotency: seal.Key{Deployment: c.Deployment, Key: c.Key}}}
	}
	for i := range x.keys {
		if k := &x.keys[i]; x.route.Desired.Active() && cellhttp.Generated(k.idempotency.Key) {
			k.generated, x.first = true, network.RequestOf(x.ctx).FirstAttempt
		}
	}
}

// run stores the messages. After a refusal it tries a newer route or another cell, and after an unknown outcome nothing.
func (x *publish) run() (raft.Reply, error) {
	for {
		targets, err := x.place(nil)
		if err != nil {
			return raft.Reply{}, err
		}
		to := targets[0]
		if slices.ContainsFunc(targets, func(t target) bool { return t != to }) {
			return x.split()
		}
		if x.upload != nil && *x.upload != to.cell {
			return raft.Reply{}, errs.New(errs.Overloaded, "the topic's route changed during the upload of the large message")
		}
		reply, err := x.send(to, x.p.Command)
		switch {
		case reply.Code == errs.Moved:
			if err := x.reroute(to.cell); err != nil {
				return raft.Reply{}, err
			}
		case reply.Code == errs.Conflict && x.first: // its retry has overtaken it
			x.first = false
		case x.mayGoElsewhere(to.cell, err):
			x.avoid = append(x.avoid, to.cell)
		case errs.CodeOf(err) == errs.DiskFull && x.upload == nil && slices.Contains(x.route.Open, to.cell) &&
			!x.diverted && x.r.control.Divert(x.ctx, x.topic, to.cell):
			x.route, x.diverted = x.r.net.View().Route(x.topic), true
		default:
			return reply, err
		}
	}
}

// mayGoElsewhere reports whether a cell has refused messages for a reason of its own, and another open cell may take them.
func (x *publish) mayGoElsewhere(cell route.Cell, err error) bool {
	if err == nil || x.upload != nil || x.keyed() || x.ctx.Err() != nil || slices.Contains(x.avoid, cell) {
		return false
	}
	switch errs.CodeOf(err) {
	case errs.CellUnavailable, errs.DiskFull, errs.MemoryLimit, errs.NoLeader, errs.NotLeader, errs.ZonesUnavailable, errs.Draining:
		return slices.ContainsFunc(route.Without(x.route.Open, append(x.avoid, cell)...), x.r.net.Up)
	default:
		return false
	}
}

// keyed reports whether the keys of some message decide its cell.
func (x *publish) keyed() bool {
	return slices.ContainsFunc(x.keys, func(k keys) bool { return k.owned() || k.generated && !x.firstOf(k) })
}

func (x *publish) send(to target, command []byte) (raft.Reply, error) {
	if to.cell != route.Root && network.RequestOf(x.ctx).FromRegion {
		x.r.control.RecordRegional(x.ctx)
	}
	p, op := x.p, seal.Publish
	if x.first {
		op = seal.PublishFirst
	}
	p.Command = command
	if x.route.Managed {
		p.Command = (&seal.Command{Op: op, Topic: x.topic, Epoch: to.epoch, Inner: command}).Encode()
	}
	return x.r.net.ProposeBy(x.ctx, x.route, to.cell, p)
}

// reroute gets a newer route, from a cell that has refused this one if it can.
func (x *publish) reroute(from route.Cell) (err error) {
	x.route, err = x.r.reroute(x.ctx, x.topic, x.route, from, &x.deadline)
	return err
}

// reroute returns the newest route, after a pause if that is still the stale one. It fails rerouteMax after the first call with a deadline.
func (r *Router) reroute(ctx context.Context, topic string, stale *route.Route, from route.Cell, deadline *time.Time) (*route.Route, error) {
	if deadline.IsZero() {
		*deadline = time.Now().Add(rerouteMax)
	}
	changed := r.net.View().Changed
	if r.net.Refresh(ctx, topic, stale, from).Version == stale.Version {
		select {
		case <-changed:
		case <-time.After(reroutePause):
		case <-ctx.Done():
		}
	}
	if ctx.Err() != nil || time.Now().After(*deadline) {
		return stale, errs.New(errs.CellUnavailable, "the topic is being moved, purged or repositioned, and the first cell has not finished")
	}
	return r.net.View().Route(topic), nil
}

// place returns a target for each of the messages with these indexes, or with nil for all. If the keys do not matter, it returns one.
func (x *publish) place(indexes []int) ([]target, error) {
	for again := true; again; {
		if x.route.SettingsLost {
			x.route = x.r.net.Refresh(x.ctx, x.topic, x.route, route.Root)
			if x.route.SettingsLost {
				return nil, errSettingsLost(x.topic)
			}
		}
		again = x.route.Frozen
		if again {
			if err := x.reroute(route.Root); err != nil {
				return nil, err
			}
			continue
		}
		if err := x.markStored(); err != nil {
			return nil, err
		}
		if x.keys == nil && len(x.route.Open) == 1 && len(x.route.Past) == 0 {
			return []target{{x.route.Home, x.route.Epoch}}, nil
		}
		if x.keys == nil {
			x.readKeys()
		}
		if !x.keyed() && !x.first {
			return []target{{x.anyOpen(x.route), x.route.Epoch}}, nil
		}
		var err error
		switch past := x.route.Unsealed(); {
		case len(x.keys) == 1 && x.keys[0].message == "", !slices.ContainsFunc(x.keys, keys.owned):
		case x.route.Keys == wire.KeysIdempotency:
			err = x.r.control.Gather(x.ctx, x.topic)
			x.route, again = x.r.net.View().Route(x.topic), true
		case past != nil && past.Keys == wire.KeysIdempotency: // these messages must not fall back to that placement
			err, again = x.reroute(route.Root), true
		}
		if err != nil {
			return nil, err
		}
	}
	all := x.keys
	if indexes != nil {
		all = make([]keys, len(indexes))
		for i, index := range indexes {
			all[i] = x.keys[index]
		}
	}
	return x.placeKeyed(x.route, all)
}

func errSettingsLost(topic string) error {
	return errs.New(errs.CellUnavailable, "the topic's settings and groups were lost with its cell").
		WithHint("create its groups again, then run " + shell.Command("tercet topic create %s", topic) + " with its settings")
}

func (x *publish) placeKeyed(rt *route.Route, all []keys) ([]target, error) {
	targets := make([]target, len(all))
	// Messages without a key go with the first that has one, so that a batch is split no further than its keys demand.
	rest := rt.Home
	if i := slices.IndexFunc(all, keys.owned); i >= 0 {
		rest = all[i].owner(rt.Placement)
	} else if !x.keyed() {
		rest = x.anyOpen(rt)
	} else if all[0].generated { // two retries must choose the same cell
		rest = rt.Hash(all[0].idempotency.Key)
	}
	for i, k := range all {
		targets[i] = (target{rest, rt.Epoch})
		if k.owned() {
			targets[i].cell = k.owner(rt.Placement)
		}
	}
	sealed, err := x.lookUp(rt, all, targets)
	if err != nil || sealed {
		return targets, err
	}
	// A miss is final only in a sealed cell. Until then, the previous route is still in force.
	n := len(rt.Past) - 1
	return x.placeKeyed(&route.Route{Placement: rt.Past[n].Placement, Epoch: rt.Past[n].Epoch, Past: rt.Past[:n]}, all)
}

// anyOpen chooses the cell for messages without keys: this node's own if it can, which saves a hop.
func (x *publish) anyOpen(rt *route.Route) route.Cell {
	if x.upload != nil && slices.Contains(rt.Open, *x.upload) {
		return *x.upload
	}
	usable := func(cell route.Cell) bool { return !slices.Contains(x.avoid, cell) && x.r.net.Up(cell) }
	self := x.r.net.View().Self
	if slices.Contains(rt.Open, self) && usable(self) {
		return self
	}
	first := rand.IntN(len(rt.Open))
	for i := range rt.Open {
		if cell := rt.Open[(first+i)%len(rt.Open)]; usable(cell) {
			return cell
		}
	}
	return rt.Open[first]
}

// QueryOpen reads one of the cells that take the topic's new messages.
func (r *Router) QueryOpen(ctx context.Context, q proto.Query) (proto.Answer, error) {
	rt := r.net.View().Route(q.Topic)
	if !rt.Managed {
		return r.Query(ctx, q)
	}
	return reader{net: r.net, view: r.net.View(), ctx: ctx}.in((&publish{r: r}).anyOpen(rt), q)
}

// split stores a batch whose messages belong to several cells. The reply has an ID and a code for each message. If none was stored and all
// failed alike, that is the result of the whole.
func (x *publish) split() (raft.Reply, error) {
	messages := x.command.(*proto.Publish).Messages
	out := raft.Reply{Codes: make([]errs.Code, len(messages))}
	out.Published.IDs = make([]proto.MessageID, len(messages))
	var firstErr error
	fail := func(indexes []int, code errs.Code, err error) {
		firstErr = cmp.Or(firstErr, err)
		for _, i := range indexes {
			out.Codes[i] = cmp.Or(errs.CodeOf(err), code)
		}
	}
	all := make([]int, len(messages))
	for i := range all {
		all[i] = i
	}
	sent := make([]bool, len(messages))
	// Each round takes the next list, so that the messages of a key stay in order.
	for pending := [][]int{all}; len(pending) > 0; {
		indexes := pending[0]
		pending = pending[1:]
		targets, err := x.place(indexes)
		if err != nil {
			fail(indexes, 0, err)
			continue
		}
		parts := partition(indexes, targets)
		replies, failures := network.Each(parts, func(p part) (raft.Reply, error) {
			c := proto.Publish{Topic: x.topic}
			for _, i := range p.indexes {
				c.Messages = append(c.Messages, messages[i])
			}
			return x.send(p.target, c.AppendTo(nil))
		})
		var again [][]int
		var moved []int
		for n, p := range parts {
			switch reply := &replies[n]; {
			case failures[n] == nil && reply.Code == errs.OK:
				if out.Published.Count == 0 || reply.Zones < out.Zones {
					out.Index, out.Term, out.Zones, out.Published.Index = reply.Index, reply.Term, reply.Zones, reply.Published.Index
				}
				for k, i := range p.indexes {
					out.Published.IDs[i] = reply.Published.ID(k)
					out.Published.Count++
				}
			case reply.Code == errs.Conflict:
				x.first, moved = false, append(moved, p.indexes...)
			case reply.Code == errs.Moved:
				if err := x.reroute(p.cell); err != nil {
					fail(p.indexes, 0, err)
				} else {
					moved = append(moved, p.indexes...)
				}
			case (reply.Code == errs.MessageTooLarge || reply.Code == errs.BadRequest) && len(p.indexes) > 1: // find the message that the topic rejects
				again = append(again, p.indexes[:len(p.indexes)/2], p.indexes[len(p.indexes)/2:])
			default:
				fail(p.indexes, reply.Code, failures[n])
			}
		}
		slices.Sort(moved)
		if moved != nil {
			again = append(again, moved)
		}
		for _, i := range indexes {
			sent[i] = true
		}
		for _, i := range slices.Concat(again...) {
			sent[i] = false
		}
		disarmOvertaken(messages, sent)
		pending = append(again, pending...)
	}
	if code := out.Codes[0]; code != errs.OK && !slices.ContainsFunc(out.Codes, func(c errs.Code) bool { return c != code }) {
		return raft.Reply{Code: code}, firstErr
	}
	return out, nil
}

// A part is the messages of a batch that go to one target.
type part struct {
	target
	indexes []int
}

func partition(indexes []int, targets []target) (parts []part) {
	for n, i := range indexes {
		at := slices.IndexFunc(parts, func(p part) bool { return p.target == targets[n] })
		if at < 0 {
			at, parts = len(parts), append(parts, part{target: targets[n]})
		}
		parts[at].indexes = append(parts[at].indexes, i)
	}
	return parts
}
