package admin

import (
	"cmp"
	"context"
	"math"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// A rate is computed from two samples of a group's counters. Samples are kept between requests; the first request takes both itself.
const (
	// rateWindowMin is the shortest time between the two counter samples that a rate is computed from. The first request for a group's
	// rates waits this long.
	rateWindowMin = 500 * time.Millisecond
	// sampleInterval is how often a new sample of a group's counters is kept. Samples older than sampleTTL are discarded.
	sampleInterval = 10 * time.Second
	sampleTTL      = 5 * time.Minute
	// ratesMax limits the groups whose counter samples are kept for computing rates.
	ratesMax = 4096
)

// sample holds a group's counters at one time. They are replicated, so they survive a change of leader.
type sample struct {
	at                             time.Time
	incarnation                    uint64
	arrived, acknowledged, reached uint64
}

// sampleOf counts the messages that arrived for the group, were acknowledged, and were reached (delivered at least once). For a group
// limited to one deployment the engine counts no arrivals, so they are computed as the messages delivered at least once plus the ready
// ones.
func sampleOf(t *proto.TopicInfo, g *proto.GroupInfo, at time.Time) sample {
	s := sample{at: at, incarnation: g.Incarnation, arrived: t.Next, acknowledged: g.Acknowledged, reached: g.Delivered - g.Redelivered}
	if g.Settings.Deployment != "" {
		s.arrived = g.Ready + s.reached
	}
	return s
}

// rates keeps two counter samples per group: the baseline that rates are computed from, and a later one that will replace it.
type rates struct {
	mu      sync.Mutex
	byGroup map[proto.GroupRef][2]sample
}

// compare records a new sample of a group's counters, and returns the earlier sample to compute rates from. ok is false if there is none or
// it is too recent.
func (r *rates) compare(key proto.GroupRef, now sample) (base sample, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byGroup == nil {
		r.byGroup = make(map[proto.GroupRef][2]sample)
	}
	kept, known := r.byGroup[key]
	if !known || kept[0].incarnation != now.incarnation || now.at.Sub(kept[1].at) > sampleTTL || now.acknowledged < kept[0].acknowledged {
		if len(r.byGroup) >= ratesMax {
			clear(r.byGroup)
		}
		r.byGroup[key] = [2]sample{now, now}
		return sample{}, false
	}
	if now.at.Sub(kept[1].at) >= sampleInterval {
		r.byGroup[key] = [2]sample{kept[1], now}
	}
	return kept[0], now.at.Sub(kept[0].at) >= rateWindowMin
}

func (r *rates) groupRates(ctx context.Context, x *request.Context) (*proto.GroupInfo, *wire.GroupRates, *errs.Error) {
	key := proto.GroupRef{Topic: x.Topic, Group: x.Group}
	for {
		t, e := x.QueryTopic(ctx)
		if e != nil {
			return nil, nil, e
		}
		g, e := queryGroup(ctx, x)
		if e != nil {
			return nil, nil, e
		}
		now := sampleOf(t, g, time.Now())
		base, ok := r.compare(key, now)
		if !ok {
			syncutil.Sleep(ctx, rateWindowMin)
			if ctx.Err() != nil {
				return nil, nil, errs.Of(errs.Overloaded).With(ctx.Err())
			}
			continue
		}
		over := now.at.Sub(base.at).Seconds()
		per := func(later, earlier uint64) float64 {
			return math.Round(float64(later-min(earlier, later))/over*1000) / 1000
		}
		out := &wire.GroupRates{
			OverSeconds: math.Round(over*1000) / 1000, ArrivalPerSecond: per(now.arrived, base.arrived), DrainPerSecond: per(now.acknowledged, base.acknowledged),
			ReachedPerSecond: per(now.reached, base.reached), Delayed: t.Delayed,
		}
		depth := float64(g.Ready) + float64(g.Unsettled)
		if net := out.DrainPerSecond - out.ArrivalPerSecond; depth == 0 || net > 0 {
			seconds := 0.0
			if depth > 0 {
				seconds = math.Round(depth/net*10) / 10
			}
			out.SecondsToDrain = &seconds
		}
		drain := cmp.Or(uint64(out.ReachedPerSecond*1000), proto.DrainNone)
		estimate, e := x.Query(ctx, query.Group{Topic: x.Topic, Group: x.Group, DrainRate: drain})
		if e != nil {
			return nil, nil, e
		}
		out.ExpiringUnreached = estimate.Expiring
		return g, out, nil
	}
}
