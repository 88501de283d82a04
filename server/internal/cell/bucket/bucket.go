// Package bucket keeps the delivery rate of a group whose topic is in several cells.
//
// The group has one token bucket, in the memory of the home cell's leader. After an election or a change
// of route it is rebuilt from the holders' replicated buckets, as if all deliveries had come at the time
// of the last. It may thus have fewer tokens than the one it replaces, and never more.
package bucket

import (
	"cmp"
	"context"
	"time"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// askTokens goes to the home cell's leader.
var askTokens = network.Subject[request, Tokens]{Name: "cell rate"}

// Group is a consumer group with its rate.
type Group struct {
	Topic, Group  string
	PerDay, Burst uint64
	// Batch is the number of tokens that become available together, as in the engine.
	Batch uint64
}

type request struct {
	Group
	Take int
}

// Tokens is the state of a bucket before any were taken.
type Tokens struct {
	Available int
	// After is the time until the next token, if none is available.
	After time.Duration
}

func (g Group) perSecond() float64 { return float64(g.PerDay) / (24 * time.Hour).Seconds() }

func (g Group) burst() uint64 { return cmp.Or(g.Burst, settings.DefaultBurst(g.PerDay)) }

// Take takes up to most tokens from the group's bucket in its home cell.
func (g Group) Take(ctx context.Context, n *network.Network, home route.Cell, most int) (Tokens, error) {
	return askTokens.AskLeader(ctx, n, home, request{g, most})
}

// Read returns a group's replicated buckets in a cell. Those of a missing group are unused.
func Read(ctx context.Context, n *network.Network, cell route.Cell, topic, group string) (seal.Rates, error) {
	if !n.Up(cell) {
		return seal.Rates{}, network.Unavailable(cell)
	}
	s, err := n.Query(ctx, cell, query.Seal{Topic: topic, Group: group})
	if s.Rates != nil {
		return *s.Rates, nil
	}
	if code := errs.CodeOf(err); code == errs.TopicNotFound || code == errs.GroupNotFound {
		err = nil
	}
	return seal.Rates{Idle: -1}, err
}

// Needs reports whether the group would get tokens back if a draining cell left the route now.
func (g Group) Needs(ctx context.Context, n *network.Network, r *route.Route, cell route.Cell) bool {
	if g.PerDay == 0 {
		return false
	}
	own, err := Read(ctx, n, cell, g.Topic, g.Group)
	if err != nil || own.Idle < 0 {
		return err != nil
	}
	refilled := float64(own.Idle)/1000*g.perSecond() >= float64(g.burst())
	if !refilled || len(r.Open) > 1 || g.burst() <= settings.DefaultBurst(g.PerDay) {
		return !refilled
	}
	// The home cell's own bucket takes over. Under a backlog it has filled while the shared one stayed empty.
	shared, err := g.Take(ctx, n, r.Home, 0)
	home, err2 := Read(ctx, n, r.Home, g.Topic, g.Group)
	return err != nil || err2 != nil || home.Tokens > int64(shared.Available)+int64(settings.DefaultBurst(g.PerDay))
}
