package cell

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/control"
	"tercet.dev/tercet/server/internal/cell/desired"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

const (
	// scoutAfter is how long a long poll waits in one idle cell before it also waits in the others.
	scoutAfter = 20 * time.Millisecond
	// downPause is the pause before a long poll tries a cell again that has failed.
	downPause = 200 * time.Millisecond
	// answerMax is how long a cell may take to answer a long poll after its wait has ended, and to end leases.
	answerMax = 15 * time.Second
	// stopMax is how long a response waits for the receive's polls in other cells to end.
	stopMax = 2 * time.Second
	// contendedMax is how often a receive that may not wait competes for the last room under a limit.
	contendedMax = 3
)

// errRouteChanged ends a wait in cells that are no longer the topic's.
var errRouteChanged = errors.New("the route has changed")

// receive is one receive of a topic that may be in several cells.
type receive struct {
	r       *Router
	ctx     context.Context
	p       raft.Proposal
	command proto.Receive
	c       *consumer
	route   *route.Route
	// own restricts it to this node's cell.
	own bool
	// until is when a long poll ends.
	until time.Time
	// from is the cell of the last reply.
	from route.Cell
}

func (r *Router) receive(ctx context.Context, p raft.Proposal, own bool) (raft.Reply, error) {
	x := receive{r: r, ctx: ctx, p: p, command: *decode[*proto.Receive](p.Command), own: own, until: time.Now().Add(p.Wait)}
	x.c = r.consumers.get(x.command.Topic, x.command.Group, x.command.Deployment)
	for deadline := (time.Time{}); ; {
		x.route = r.net.View().Route(x.c.Topic)
		if own && !x.route.Holds(r.net.View().Self) {
			return refused(errs.TopicNotFound)
		}
		if err := x.confirmGroup(); err != nil {
			return raft.Reply{}, err
		}
		began := time.Now()
		reply, err := x.withinLimit()
		if errors.Is(err, errRouteChanged) {
			continue
		}
		if reply.Code != errs.Moved {
			return reply, err
		}
		if time.Since(began) > downPause && x.left() > 0 {
			deadline = time.Time{} // a long poll may see several changes
		}
		if err := r.admitGroup(ctx, x.c.GroupRef, x.command.Latest, x.route, x.from, &deadline); err != nil {
			return raft.Reply{}, err
		}
	}
}

// confirmGroup holds back a node's first receive in a topic that drops acknowledged messages. Another
// receive may be creating the group, and a response from one cell would vouch for the others (C10).
func (x *receive) confirmGroup() error {
	d := x.route.Desired
	if x.own || !d.Active() || len(x.route.Holders()) == 1 {
		return nil
	}
	version := func(d *desired.Topic) uint64 {
		if d != nil && d.Group(x.c.Group) != nil {
			return 1 + d.Group(x.c.Group).Changed
		}
		return 1
	}
	if x.c.confirmed.Load() == version(d) || !d.TopicSettings().DropAcknowledged {
		return nil
	}
	err := x.r.control.ConfirmGroup(x.ctx, x.c.Topic, x.c.Group, x.command.Latest)
	x.route = x.r.net.View().Route(x.c.Topic)
	if err == nil {
		x.c.confirmed.Store(version(x.route.Desired))
	}
	return err
}

// admitGroup acts on a cell's refusal to create a group: either the route is stale, or the group must be created in all cells.
func (r *Router) admitGroup(ctx context.Context, g proto.GroupRef, latest bool, stale *route.Route, from route.Cell, deadline *time.Time) error {
	if deadline.IsZero() {
		*deadline = time.Now().Add(rerouteMax)
	} else if _, err := r.reroute(ctx, g.Topic, stale, from, deadline); err != nil {
		return err
	}
	if rt := r.net.Refresh(ctx, g.Topic, stale, from); !rt.Holds(from) || rt.Epoch != stale.Epoch {
		return nil
	}
	return r.control.CreateGroup(ctx, g.Topic, g.Group, latest)
}

// left returns how long the receive may still wait.
func (x *receive) left() time.Duration {
	if network.Signalled(x.p.Stop) {
		return 0
	}
	return max(time.Until(x.until), 0)
}

// pause waits for at most d, and reports whether the receive may go on waiting.
func (x *receive) pause(d time.Duration) bool {
	select {
	case <-time.After(min(d, x.left())):
	case <-x.p.Stop:
	case <-x.ctx.Done():
	}
	return x.left() > 0 && x.ctx.Err() == nil
}

// withinLimit leases messages, and keeps those that the group's limits allow over all cells.
func (x *receive) withinLimit() (raft.Reply, error) {
	for contended := 1; ; contended++ {
		l, err := x.r.limitOf(x.ctx, x.c, x.route, x.command.MaxConcurrency)
		if err != nil && !control.Missing(err) {
			return raft.Reply{}, err
		}
		room := room{n: x.command.Max}
		if l.any() {
			if room, err = x.awaitRoom(l); err != nil || room.n <= 0 {
				return raft.Reply{Result: room.refusal}, err
			}
		}
		reply, err := x.poll(min(room.n, x.command.Max))
		if len(reply.Deliveries) == 0 {
			return reply, err
		}
		code, err := x.r.admit(x.ctx, x.c, x.command.MaxConcurrency, &reply)
		if len(reply.Deliveries) > 0 || err != nil {
			return reply, err
		}
		if x.left() == 0 && contended >= contendedMax || !syncutil.Sleep(x.ctx, rand.N(limitPoll)) {
			if code == errs.DeliveryRateLimit {
				code = errs.OK // a receive at the rate limit is empty
			}
			return refused(code)
		}
		x.route = x.r.net.View().Route(x.c.Topic)
	}
}

// awaitRoom returns the room under a group's limits. A long poll waits until there is some.
func (x *receive) awaitRoom(l limit) (room, error) {
	room, err := x.r.room(x.ctx, x.c, x.route, l, 0)
	if err != nil || room.n > 0 || x.left() == 0 {
		return room, err
	}
	select {
	case x.c.gate <- struct{}{}:
		defer func() { <-x.c.gate }()
	case <-time.After(x.left()):
	case <-x.p.Stop:
	case <-x.ctx.Done():
	}
	for err == nil && room.n <= 0 && x.pause(min(cmp.Or(room.after, limitPoll/2+rand.N(limitPoll)), limitTTL)) {
		if rt := x.r.net.View().Route(x.c.Topic); rt.Version != x.route.Version { // the limit may have changed too
			return room, errRouteChanged
		}
		room, err = x.r.room(x.ctx, x.c, x.route, l, 0)
	}
	return room, err
}

// cells returns the cells to receive from, in the order in which to try them. It leaves out those that are down, unless all are.
func (x *receive) cells() []route.Cell {
	self, holders := x.r.net.View().Self, x.route.Holders()
	if x.own {
		return []route.Cell{self}
	} else if len(holders) == 1 {
		return holders
	}
	cells := slices.DeleteFunc(slices.Clone(holders), func(cell route.Cell) bool { return !x.r.net.Up(cell) })
	if len(cells) == 0 {
		return []route.Cell{x.route.Home}
	}
	x.c.order(cells, self, time.Now())
	return cells
}

// poll returns the first messages that a cell has. A long poll then waits for some.
func (x *receive) poll(most int) (reply raft.Reply, err error) {
	command := x.command
	command.Max = most
	p := with(x.p, &command)
	for {
		cells := x.cells()
		// A long poll waits in its own cell if that gets new messages. Only the cells before that one need to be tried first.
		primary := max(slices.IndexFunc(cells, func(cell route.Cell) bool { return slices.Contains(x.route.Open, cell) }), 0)
		if i := slices.Index(cells, x.r.net.View().Self); i >= 0 && slices.Contains(x.route.Open, cells[i]) {
			primary = i
		}
		var refusal raft.Reply
		var unreported error
		answered := false
		for i, cell := range cells {
			if x.left() > 0 && i == primary {
				break
			}
			p.Wait, x.from = 0, cell
			reply, err = x.r.net.ProposeBy(x.ctx, x.route, cell, p)
			x.c.tried(cell, reply.Deliveries, most, time.Now())
			if x.r.decides(x.ctx, x.c, &reply, err) {
				return reply, err
			}
			if err == nil && (!answered || reply.Code != errs.OK) {
				refusal, answered = reply, true
			} else if err != nil && x.r.net.Up(cell) { // an empty response names only the cells that are down
				unreported = err
			}
		}
		if x.left() == 0 && answered {
			return refusal, unreported
		} else if x.left() == 0 {
			return reply, err
		}
		reply, err = x.wait(cells[primary], p, most)
		if err == nil || errors.Is(err, errRouteChanged) || x.own || len(x.route.Holders()) == 1 ||
			x.r.decides(x.ctx, x.c, &reply, err) || !x.pause(downPause) {
			return reply, err
		}
	}
}

func unknown(err error) bool { return err != nil && errs.From(err).Outcome() == errs.Unknown }

// decides reports whether one cell's result is that of the whole receive.
func (r *Router) decides(ctx context.Context, c *consumer, reply *raft.Reply, err error) bool {
	return len(reply.Deliveries) > 0 || reply.Code == errs.Moved || unknown(err) && r.limitsDeliveries(ctx, c)
}

type polled struct {
	cell    route.Cell
	reply   raft.Reply
	err     error
	decides bool
}

// wait is a long poll in the primary cell, and after a moment also in the others. It returns the first messages. If another cell leases some
// before its wait has been stopped, they are taken back, which counts no delivery.
func (x *receive) wait(primary route.Cell, p raft.Proposal, most int) (reply raft.Reply, err error) {
	// The polls outlive the request, so that what they lease is known.
	ctx, cancel := context.WithDeadline(context.WithoutCancel(x.ctx), x.until.Add(answerMax))
	waiting, stop := context.WithCancel(ctx)
	r, c, by, until, results, running := x.r, x.c, x.route, x.until, make(chan polled), 1
	poll := func(cell route.Cell) polled {
		p := p
		p.Wait, p.Stop = max(time.Until(until), time.Millisecond), waiting.Done()
		reply, err := r.net.ProposeBy(ctx, by, cell, p)
		if len(reply.Deliveries) > 0 {
			c.tried(cell, reply.Deliveries, most, time.Now())
		}
		return polled{cell, reply, err, r.decides(ctx, c, &reply, err)}
	}
	go func() { results <- poll(primary) }()
	defer func() {
		stop()
		if running == 0 {
			cancel()
			return
		}
		undone := make(chan bool, 1)
		go func() {
			defer cancel()
			all := true
			for range running {
				late := <-results
				all = r.takeBack(c.GroupRef, late.reply.Deliveries) && !unknown(late.err) && all
			}
			undone <- all
		}()
		if x.ctx.Err() != nil || !r.limitsDeliveries(x.ctx, c) {
			return
		}
		select {
		case all := <-undone:
			if all {
				return
			}
		case <-time.After(min(stopMax, x.command.Visibility/2)): // the reply's leases must outlast this
		}
		err = r.abandon(c, &reply)
	}()
	var scouts <-chan time.Time
	if !x.own && len(x.route.Holders()) > 1 {
		// A busy cell answers late even if it has messages, and the scouts would lease in vain.
		scouts = time.After(min(scoutAfter+2*time.Duration(r.settleTime.Load()), ownLead))
	}
	for callerStop, stale := x.p.Stop, false; ; {
		v := r.net.View()
		if rt := v.Route(c.Topic); rt.Epoch != x.route.Epoch || !slices.Equal(rt.Draining, x.route.Draining) {
			stale = true
			stop()
		}
		select {
		case <-v.Changed:
		case <-callerStop:
			callerStop = nil
			stop()
		case <-x.ctx.Done():
			return raft.Reply{}, errs.Of(errs.OutcomeUnknown).With(x.ctx.Err())
		case <-scouts:
			for _, cell := range route.Without(x.route.Holders(), primary) {
				running++
				go func() { results <- r.scout(waiting, c, cell, poll) }()
			}
		case got := <-results:
			running--
			x.from = got.cell
			if got.cell == primary && stale && (!got.decides || got.reply.Code == errs.Moved) {
				return raft.Reply{}, errRouteChanged
			} else if got.cell == primary || got.decides {
				return got.reply, got.err
			}
		}
	}
}

// scout polls a secondary cell until that decides the receive, or ctx ends. A node has one such poll in each cell for a group, which bounds both the
// waiters that idle consumers cost and the messages that have to be taken back.
func (r *Router) scout(ctx context.Context, c *consumer, cell route.Cell, poll func(route.Cell) polled) polled {
	turn := c.scout(cell)
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
	}
	for ctx.Err() == nil {
		if r.net.Up(cell) {
			// A node that is shutting down ends a poll early and empty.
			if got := poll(cell); got.decides {
				return got
			}
		}
		syncutil.Sleep(ctx, downPause)
	}
	return polled{cell: cell}
}

// abandon takes back a reply's deliveries, and returns the error of a receive that may have left other leases.
func (r *Router) abandon(c *consumer, reply *raft.Reply) error {
	r.takeBack(c.GroupRef, reply.Deliveries)
	reply.Deliveries, reply.Code = nil, errs.OK
	return errs.New(errs.OutcomeUnknown, "a cell may have leased messages that could be neither delivered nor returned")
}

// takeBack undoes deliveries of one cell that no consumer has seen. If it reports false, the leases expire and count.
func (r *Router) takeBack(g proto.GroupRef, deliveries []proto.Delivery) bool {
	if len(deliveries) == 0 {
		return true
	}
	s := proto.Settle{Topic: g.Topic, Group: g.Group, Op: proto.TakeBack}
	for i := range deliveries {
		s.Receipts = append(s.Receipts, network.LocalReceipt(deliveries[i].Receipt))
	}
	ctx, cancel := context.WithTimeout(context.Background(), answerMax)
	defer cancel()
	reply, err := r.net.Propose(ctx, deliveries[0].Receipt.Shard, with(raft.Proposal{}, &s))
	if err != nil && r.node.Err() == nil {
		r.log.Warn("undelivered messages stay leased until their leases expire", "topic", g.Topic, "group", g.Group, "error", err)
	}
	return len(reply.Codes) > 0 && slices.Max(reply.Codes) == errs.OK
}

// receiveID leases a message in the cell that its ID names.
func (r *Router) receiveID(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	command := decode[*proto.ReceiveID](p.Command)
	cell, c := command.ID.Shard, r.consumers.get(command.Topic, command.Group, command.Deployment)
	if slices.Contains(r.net.View().Removed, cell) {
		return refused(errs.MessageNotFound)
	}
	command.ID = network.LocalID(command.ID)
	for deadline := (time.Time{}); ; {
		rt := r.net.View().Route(c.Topic)
		l, err := r.limitOf(ctx, c, rt, command.MaxConcurrency)
		if err != nil && !control.Missing(err) {
			return raft.Reply{}, err
		}
		counted := l.any() && r.pushed(ctx, cell, command)
		if l.rate.PerDay > 0 && !counted { // a bucket that was rebuilt after the lease would be empty
			_, _ = l.rate.Take(ctx, r.net, rt.Home, 0) // admit reports a failure
		}
		reply, err := r.net.ProposeBy(ctx, rt, cell, with(p, command))
		if len(reply.Deliveries) > 0 && !counted {
			var code errs.Code
			code, err = r.admit(ctx, c, command.MaxConcurrency, &reply)
			if len(reply.Deliveries) == 0 {
				reply.Code = code
			}
		}
		if reply.Code != errs.Moved {
			return reply, err
		}
		if !r.net.Refresh(ctx, c.Topic, rt, cell).Holds(cell) {
			return refused(errs.MessageNotFound)
		}
		if err := r.admitGroup(ctx, c.GroupRef, false, rt, cell, &deadline); err != nil {
			return raft.Reply{}, err
		}
	}
}

// pushed reports whether a receive by ID would take over the lease of a push, which the group's limits have counted already.
func (r *Router) pushed(ctx context.Context, cell route.Cell, c *proto.ReceiveID) bool {
	found, _ := r.net.Query(ctx, cell, query.Message{Topic: c.Topic, Group: c.Group, ID: c.ID})
	if found.Message == nil {
		return false
	}
	offset := network.LocalReceipt(found.Message.Receipt).Offset
	lease, err := r.net.Query(ctx, cell, query.Lease{Topic: c.Topic, Group: c.Group, Offset: offset})
	return err == nil && lease.Epoch != 0
}
