package cell

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/bucket"
	"tercet.dev/tercet/server/internal/cell/control"
	"tercet.dev/tercet/server/internal/cell/idle"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// Each engine enforces a group's whole limit on its own messages. For a topic in several cells, a receive first leases, then counts the
// leases in all cells, and takes back what exceeds the limit before anybody has seen it. Of any set of delivered leases, the last to be
// committed has counted all the others, so the limit holds with no coordinator. Package bucket keeps a rate.

const (
	// limitPoll is the mean interval at which a long poll checks a concurrency limit that has been reached.
	limitPoll = 20 * time.Millisecond
	// limitTTL is how long a group's settings are cached while its route and the subscriptions are unchanged.
	limitTTL = time.Second
	// markTimeout is how long an acknowledgement waits for its cell to be marked as idle.
	markTimeout = 250 * time.Millisecond
)

type limit struct {
	concurrency int
	rate        bucket.Group
	// deliveries is set if the group has maxDeliveries, or a subscription that may give it that.
	deliveries bool
}

func (l limit) any() bool { return l.concurrency > 0 || l.rate.PerDay > 0 }

type cachedLimit struct {
	limit
	version uint64
	readAt  time.Time
}

// overrides tracks when subscriptions may be changing the settings of groups, which they do without a
// new route.
type overrides struct {
	// subscriptions is signalled by a change of their table. The groups follow a moment later.
	subscriptions <-chan struct{}
	changedAt     atomic.Pointer[time.Time]
}

func (o *overrides) noteChange() { o.changedAt.Store(new(time.Now())) }

// settledAt reports whether settings that were read at that time may be cached.
func (o *overrides) settledAt(t time.Time) bool {
	if network.Signalled(o.subscriptions) {
		o.noteChange()
	}
	changed := o.changedAt.Load()
	return changed == nil || t.Sub(*changed) > limitTTL
}

func (c *consumer) cachedLimit(rt *route.Route, o *overrides) (_ *cachedLimit, fresh bool) {
	l := c.limit.Load()
	return l, l != nil && o.settledAt(l.readAt) && l.version == rt.Version && time.Since(l.readAt) < limitTTL
}

// limitOf returns the limit that a receive must keep over the cells of a route. asked is the receive's own concurrency limit. The error
// is errs.GroupNotFound for a group that must be created first.
func (r *Router) limitOf(ctx context.Context, c *consumer, rt *route.Route, asked int) (limit, error) {
	if !rt.Managed {
		return limit{}, nil
	}
	cached, fresh := c.cachedLimit(rt, &r.overrides)
	if !fresh {
		cell, began := rt.Home, time.Now()
		for _, holder := range rt.Holders() {
			if r.net.Up(holder) && (holder == r.net.View().Self || !r.net.Up(cell)) {
				cell = holder
			}
		}
		g, err := r.net.Query(ctx, cell, query.Group{Topic: c.Topic, Group: c.Group})
		if control.Missing(err) {
			err = errs.Of(errs.GroupNotFound)
		}
		if err != nil {
			return limit{}, err
		}
		s, layers := &g.Settings, g.Layers
		l := limit{concurrency: s.MaxConcurrency, deliveries: s.MaxDeliveries > 0 || layers != nil}
		l.rate = bucket.Group{Topic: c.Topic, Group: c.Group, PerDay: s.Extra.Get("rate").N, Burst: s.Extra.Get("burst").N}
		if layers != nil {
			l.rate.Batch = settings.RateBatch(settings.Resolve(&layers.Own, &layers.Override))
		}
		cached = &cachedLimit{l, rt.Version, began}
		c.limit.Store(cached)
	}
	if len(rt.Holders()) == 1 {
		return limit{deliveries: cached.deliveries}, nil
	}
	return limit{int(settings.Strictest(uint64(cached.concurrency), uint64(asked))), cached.rate, cached.deliveries}, nil
}

// limitsDeliveries reports whether a lease that no consumer sees may be its message's last. A receive
// must then report such a lease as an unknown outcome. In other groups it expires, and the receive goes on.
func (r *Router) limitsDeliveries(ctx context.Context, c *consumer) bool {
	l, err := r.limitOf(ctx, c, r.net.View().Route(c.Topic), 0)
	return l.deliveries || err != nil && !control.Missing(err)
}

// room is how many deliveries a limit allows.
type room struct {
	n int
	// If n is not positive, refusal is the result of a receive, and after is when the rate has a token, or 0.
	refusal proto.Result
	after   time.Duration
}

// room returns how many messages may be delivered. leased is how many the caller has just leased, and takes their tokens.
func (r *Router) room(ctx context.Context, c *consumer, rt *route.Route, l limit, leased int) (room, error) {
	out := room{n: 1 << 30}
	if l.concurrency > 0 {
		counts, failures := network.Each(rt.Holders(), func(cell route.Cell) (int, error) { return r.leases(ctx, c, rt, cell) })
		if err := cmp.Or(failures...); err != nil {
			return room{}, err
		}
		inflight := -leased
		for _, n := range counts {
			inflight += n
		}
		out.n = l.concurrency - inflight
		if out.n <= 0 {
			out.refusal = proto.Result{Code: errs.ConcurrencyLimit, Inflight: inflight, Count: int64(l.concurrency)}
			return out, nil
		}
	}
	if l.rate.PerDay > 0 {
		tokens, err := l.rate.Take(ctx, r.net, rt.Home, min(leased, out.n))
		if err != nil {
			return room{}, errLimitUnknown(rt.Home, err)
		}
		out.n, out.after = min(out.n, tokens.Available), tokens.After
	}
	return out, nil
}

// leases counts a group's leases in one cell.
func (r *Router) leases(ctx context.Context, c *consumer, rt *route.Route, cell route.Cell) (int, error) {
	marks := idle.Group{Net: r.net, Route: rt, Name: c.Group}
	if !r.net.Up(cell) && marks.Idle(ctx, cell) {
		return 0, nil
	}
	switch g, err := r.net.Query(ctx, cell, query.Group{Topic: c.Topic, Group: c.Group}); {
	case err == nil:
		return g.Inflight, nil
	case control.Missing(err) || marks.Idle(ctx, cell):
		return 0, nil
	default:
		return 0, errLimitUnknown(cell, err)
	}
}

// markIdle records, after an acknowledgement, that a group with a concurrency limit has finished its
// messages in a cell.
func (r *Router) markIdle(ctx context.Context, topic, group string, cell route.Cell) {
	rt := r.net.View().Route(topic)
	if !idle.Applies(rt) {
		return
	}
	c := r.consumers.get(topic, group, "")
	if l, fresh := c.cachedLimit(rt, &r.overrides); fresh && l.concurrency == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, markTimeout)
	defer cancel()
	if l, err := r.limitOf(ctx, c, rt, 0); err == nil && l.concurrency > 0 {
		idle.Group{Net: r.net, Route: rt, Name: group}.Mark(ctx, cell)
	}
}

func errLimitUnknown(cell route.Cell, cause error) error {
	return errs.New(errs.CellUnavailable, "the consumer group has a limit, which cannot be checked while cell %d is unavailable", cell).With(cause)
}

// admit takes back those of a reply's deliveries that exceed the group's limits. If none is left, the code says which limit was reached.
func (r *Router) admit(ctx context.Context, c *consumer, asked int, reply *raft.Reply) (errs.Code, error) {
	rt, leased := r.net.View().Route(c.Topic), len(reply.Deliveries)
	var err error
	for deadline := (time.Time{}); reply.Revision > rt.Epoch && err == nil; { // the cell has a later epoch, which may have more cells
		rt, err = r.reroute(ctx, c.Topic, rt, reply.Deliveries[0].Receipt.Shard, &deadline)
	}
	var l limit
	if err == nil {
		l, err = r.limitOf(ctx, c, rt, asked)
	}
	if err == nil && l.concurrency > 0 && !(idle.Group{Net: r.net, Route: rt, Name: c.Group}).Clear(ctx, reply.Deliveries[0].Receipt.Shard) {
		err = errs.New(errs.CellUnavailable, "the consumer group has a limit, which cannot be checked without most of the topic's cells")
	}
	allowed := room{n: leased}
	if err != nil {
		allowed.n = 0
	} else if l.any() {
		allowed, err = r.room(ctx, c, rt, l, leased)
	}
	keep := min(max(allowed.n, 0), leased)
	if !r.takeBack(c.GroupRef, reply.Deliveries[keep:]) && (err != nil || l.deliveries) {
		reply.Deliveries = reply.Deliveries[:keep]
		return errs.OK, r.abandon(c, reply)
	}
	reply.Deliveries = reply.Deliveries[:keep]
	if keep > 0 {
		return errs.OK, nil
	}
	reply.Inflight, reply.Count, reply.RetryAfter = allowed.refusal.Inflight, allowed.refusal.Count, allowed.after
	return cmp.Or(allowed.refusal.Code, errs.DeliveryRateLimit), err
}
