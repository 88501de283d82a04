package control

import (
	"context"
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// divertRetry is for how long a node does not ask again to divert a topic that has stayed in place.
const divertRetry = time.Second

// Full reports whether a node of a cell has reached its disk reserve.
func (c *Control) Full(ctx context.Context, cell route.Cell) bool {
	return Load(c.net.AllStatuses(ctx, cell)).Disk >= 1
}

type divertRequest struct {
	Topic string
	Full  route.Cell
}

var askDivert = network.Subject[divertRequest, *route.Route]{Name: "divert", Repeatable: true}

// Divert has the balancer take a topic out of a cell that has refused a publish for lack of disk space.
// A full cell has no traffic to measure. It reports whether the cell is no longer open.
func (c *Control) Divert(ctx context.Context, topic string, full route.Cell) bool {
	v := c.net.View()
	if _, refused := c.undiverted.Load(topic); refused || !v.Balancer.Enabled || len(v.Cells) < 2 || !route.ValidTopic(topic) {
		return false
	}
	_, _, _ = c.refreshes.Do("divert "+topic, func() (any, error) {
		r, err := askDivert.Ask(ctx, c.net, route.Root, divertRequest{topic, full})
		if err == nil {
			c.net.Learn(r)
		} else {
			c.undiverted.Store(topic, true)
			time.AfterFunc(divertRetry, func() { c.undiverted.Delete(topic) })
		}
		return nil, err
	})
	return !slices.Contains(c.net.View().Route(topic).Open, full)
}

func (c *Control) serveDivert(ctx context.Context, q divertRequest) (*route.Route, error) {
	threshold := c.net.View().Balancer.Disk
	room := route.Without(byLoad(c.pressures(ctx, false), func(p pressure) bool { return p.disk < 1/threshold }), q.Full)
	if len(room) == 0 {
		return nil, refuse("", "no other cell has disk space")
	}
	r, err := c.Change(ctx, q.Topic, fmt.Sprintf("cell %d is full", q.Full), func(r *route.Route) (route.Placement, error) {
		rest := route.Without(r.Open, q.Full)
		if len(rest) == len(r.Open) {
			return r.Placement, nil
		}
		_, err := c.restraints(ctx, r)
		if err == nil && !r.Managed { // the publish may be the topic's first
			_, err = c.node.Propose(ctx, raft.Proposal{Command: (&proto.TopicSet{Topic: q.Topic, Create: true}).AppendTo(nil)})
		}
		if len(rest) == 0 {
			rest = room[:1]
		}
		return r.Over(rest, r.Keys), err
	})
	if err != nil {
		_, _ = askNote.AskLeader(ctx, c.net, route.Root, wire.CellNote{Cell: int(q.Full), Topic: q.Topic, Reason: errs.From(err).Text()}) // the next refusal notes it again
	}
	return r, err
}
