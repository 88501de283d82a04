package bucket

import (
	"cmp"
	"context"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/server/internal/cell/memo"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

const (
	// rebuildTimeout is how long a holder may take to report its bucket.
	rebuildTimeout = 2 * time.Second
	// stalePause is the wait of a request that has reached a former leader or home cell.
	stalePause = 20 * time.Millisecond
)

// Serve makes a node keep the buckets of its cell's topics while it is the leader.
func Serve(n *network.Network) { askTokens.HandleInCell(n, (&server{net: n}).serve) }

type server struct {
	net *network.Network
	// Buckets that the node forgets are rebuilt.
	buckets memo.Map[proto.GroupRef, bucket]
}

type bucket struct {
	mu      sync.Mutex
	limiter *rate.Limiter
	tenure  tenure
	// version is the route's. The group of a later one may be new, and have a full bucket.
	version uint64
}

// A bucket has counted every delivery for as long as its tenure is the same.
type tenure struct{ term, epoch, perDay, burst uint64 }

func (s *server) serve(_ context.Context, q request) (Tokens, error) {
	g, b := q.Group, s.buckets.Get(proto.GroupRef{Topic: q.Topic, Group: q.Group.Group}, func() *bucket { return new(bucket) })
	b.mu.Lock()
	defer b.mu.Unlock()
	r := s.net.View().Route(g.Topic)
	term, leading := s.net.Node().Leading()
	if !leading || r.Home != s.net.View().Self {
		return Tokens{After: stalePause}, nil
	}
	current := tenure{term, r.Epoch, g.PerDay, g.burst()}
	rebuild := b.tenure != current || b.version != r.Version
	var used usage
	if rebuild {
		used = s.usage(r, g)
	}
	state, err := query.With(s.net.Node().StaleQuery, query.Seal{Topic: g.Topic})
	if err != nil {
		return Tokens{}, err
	}
	now := time.UnixMilli(state.Now)
	if rebuild {
		limiter := rate.NewLimiter(rate.Limit(g.perSecond()), int(g.burst()))
		// The holders have counted the leases for which the caller asks.
		limiter.AllowN(now.Add(-used.idle), int(min(used.deliveries-min(used.deliveries, uint64(q.Take)), g.burst())))
		if b.tenure != current || limiter.TokensAt(now) > b.limiter.TokensAt(now) {
			b.limiter = limiter
		}
		b.tenure, b.version = current, r.Version
	}
	tokens, batch := b.limiter.TokensAt(now), int(max(min(g.Batch, g.burst()), 1))
	available, missing := int(tokens)/batch*batch, max(float64(batch)-tokens, 0)
	b.limiter.AllowN(now, min(q.Take, available))
	return Tokens{available, time.Duration(missing / g.perSecond() * float64(time.Second))}, nil
}

// usage bounds the deliveries under a group's rate, and has the time since the last.
type usage struct {
	deliveries uint64
	idle       time.Duration
}

// usage asks all holders. One that does not answer may just have emptied the bucket.
func (s *server) usage(r *route.Route, g Group) (sum usage) {
	ctx, cancel := context.WithTimeout(context.Background(), rebuildTimeout)
	defer cancel()
	parts, failures := network.Each(r.Holders(), func(cell route.Cell) (usage, error) {
		rates, err := Read(ctx, s.net, cell, g.Topic, g.Group)
		if err != nil || rates.Idle < 0 {
			return usage{}, err
		}
		info, err := s.net.Query(ctx, cell, query.Group{Topic: g.Topic, Group: g.Group})
		if err != nil {
			return usage{}, err
		}
		return usage{info.Delivered, time.Duration(rates.Idle) * time.Millisecond}, nil
	})
	if cmp.Or(failures...) != nil {
		return usage{deliveries: 1 << 62}
	}
	for _, p := range parts {
		if p.deliveries > 0 && (sum.deliveries == 0 || p.idle < sum.idle) {
			sum.idle = p.idle
		}
		sum.deliveries += p.deliveries
	}
	return sum
}
