package control

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/desired"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

const (
	// endsTable has the last known ends of each topic outside the root, which alone has the table. A group that
	// starts at the end while a cell is down starts there, so it may get some older messages, and misses none.
	endsTable = "cell-ends"
	// endsEvery is how often each node of the root reads them, besides a pause for each route.
	endsEvery, endsPausePerRoute = 2 * time.Second, 5 * time.Millisecond
)

// ends is keyed by cluster ID, because the positions of a cell do not hold after its restore.
type ends map[string]position

// A position describes a topic's log in one cell.
type position struct {
	Last proto.StreamID `json:"last"`
	// Next counts all its messages, and Gone those that have expired or were removed.
	Next uint64 `json:"next"`
	Gone uint64 `json:"gone"`
}

// updateEnds reads the ends of a topic in the cells, and stores them. It returns the last known ones, and
// an error if a cell did not answer.
func (c *Control) updateEnds(ctx context.Context, topic string, cells []route.Cell) (desired.Positions, error) {
	v, stored, now, out := c.net.View(), ends{}, ends{}, desired.Positions{}
	revision, err := c.net.Get(ctx, route.Root, endsTable, topic, &stored)
	topics, failures := network.EachUp(c.net, cells, func(cell route.Cell) (*proto.TopicInfo, error) {
		ctx, cancel := context.WithTimeout(ctx, holderTimeout)
		defer cancel()
		t, err := c.net.Query(ctx, cell, query.Topic{Name: topic})
		if err != nil && !Missing(err) {
			return nil, err
		}
		return &t, nil
	})
	for i, cell := range cells {
		m := cmp.Or(v.Member(cell), new(network.Member))
		at := stored[m.ClusterID]
		if t := topics[i]; t != nil {
			at = position{t.Last, t.Next, t.First + t.Dead}
		}
		out[cell] = at.Last
		if cell != route.Root && at.Next > 0 {
			now[m.ClusterID] = at
		}
	}
	if err == nil && !maps.Equal(now, stored) {
		_, _ = c.net.Put(ctx, endsTable, topic, now, revision) // the earlier ones are safe
	}
	return out, cmp.Or(failures...)
}

// recordEnds updates the ends of all topics, and deletes those of freed routes.
func (c *Control) recordEnds(ctx context.Context, v *network.View) error {
	defer syncutil.Sleep(ctx, time.Duration(len(v.Routes))*endsPausePerRoute)
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	_ = network.Concurrently(maps.Values(v.Routes), copyConcurrency, func(r *route.Route) error {
		_, err := c.updateEnds(ctx, r.Topic, route.Without(r.Holders(), route.Root))
		return err // a cell that is down keeps its ends
	})
	return c.deleteWhere(ctx, endsTable, func(d proto.StoredDocument) bool { return c.net.View().Routes[d.Key] == nil })
}

// recordMissed records the last known positions of new groups in cells that will create them late, so
// that what expires until then counts as lost. It reports whether it has added any.
func (e *edit) recordMissed(created []*proto.GroupSet, cells []route.Cell) (added bool) {
	var known ends
	if stored, _ := documents.Read(e.c.node.StaleQuery, endsTable, e.Topic); len(stored) > 0 {
		_ = json.Unmarshal(stored[0].Value, &known) // without them, the count is still an upper bound
	}
	for _, cell := range route.Without(cells, route.Root) {
		m := e.c.net.View().Member(cell)
		for _, set := range created {
			g := *e.Desired.Group(set.Group)
			// Other starts are fenced, so every holder has just been reached.
			if _, recorded := g.Owed[cell]; recorded || m == nil || g.Start.Kind != proto.StartBeginning {
				continue
			}
			owed := map[route.Cell]uint64{cell: known[m.ClusterID].Gone}
			if set.Start.Kind == proto.StartEnd {
				owed[cell] = known[m.ClusterID].Next
			}
			maps.Copy(owed, g.Owed)
			g.Owed, added = owed, true
			e.Desired.Put(g)
		}
	}
	return added
}
