package control

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/desired"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
)

// endsEvery is how often each node of the root notes where the topics end in the other cells.
const endsEvery, endsRestPerRoute = 2 * time.Second, 3 * time.Millisecond

// ends has the last known end of each topic in each cell. A group that starts at the end while a cell
// is down starts there, so it may get some older messages, and misses none.
type ends struct {
	mu sync.Mutex
	// byCluster is keyed by cluster ID, because the positions of a cell do not hold after its restore.
	byCluster map[string]map[string]position
}

// A position describes a topic's log in one cell.
type position struct {
	last engine.StreamID
	// next counts all its messages, and gone those that have expired or were removed.
	next, gone uint64
}

func positionOf(t *engine.TopicInfo) position { return position{t.Last, t.Next, t.First + t.Dead} }

// owe records the last known positions of new groups in cells that will create them late, so that
// what expires until then counts as lost. It reports whether it has added any.
func (e *edit) owe(created []*engine.GroupSet, cells []route.Cell) (added bool) {
	k := &e.c.ends
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, cell := range route.Without(cells, route.Root) {
		m := e.c.net.View().Member(cell)
		for _, set := range created {
			g := e.Desired.Group(set.Group)
			// Other starts are fenced, so every holder has just been reached.
			if _, known := g.Owed[cell]; known || m == nil || g.Start.Kind != engine.StartBeginning {
				continue
			}
			at := k.byCluster[m.ClusterID][e.Topic]
			owed := map[route.Cell]uint64{cell: at.gone}
			if set.Start.Kind == engine.StartEnd {
				owed[cell] = at.next
			}
			maps.Copy(owed, g.Owed)
			g.Owed, added = owed, true
		}
	}
	return added
}

// read returns the end of a topic in each cell, or else its last known end. The error says that some
// cell did not answer.
func (k *ends) read(ctx context.Context, n *network.Network, topic string, cells []route.Cell) (desired.Positions, error) {
	ctx, cancel := context.WithTimeout(ctx, holderTimeout)
	defer cancel()
	v := n.View()
	found, failures := network.Each(cells, func(cell route.Cell) (position, error) {
		if !n.Up(cell) {
			return position{}, network.Unavailable(cell)
		}
		a, err := n.Query(ctx, cell, engine.Query{Kind: engine.QueryTopic, Topic: topic})
		if err == nil {
			return positionOf(&a.Topics[0]), nil
		} else if Missing(err) {
			err = nil
		}
		return position{}, err
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	out := desired.Positions{}
	for i, cell := range cells {
		m := v.Member(cell)
		if m == nil {
			continue
		}
		if k.byCluster[m.ClusterID] == nil {
			k.byCluster[m.ClusterID] = map[string]position{}
		}
		if failures[i] == nil {
			k.byCluster[m.ClusterID][topic] = found[i]
		}
		out[cell] = k.byCluster[m.ClusterID][topic].last
	}
	return out, cmp.Or(failures...)
}

// noteEnds reads the ends of all topics in the other cells. With many topics it then rests, so that
// it takes little of their time.
func (c *Control) noteEnds(ctx context.Context, v *network.View) {
	defer network.Sleep(ctx, time.Duration(len(v.Routes))*endsRestPerRoute)
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	network.Each(c.up(route.Without(v.IDs(), route.Root)), func(cell route.Cell) (any, error) {
		known := map[string]position{}
		for q, more := (engine.Query{Kind: engine.QueryTopics, Max: 1000}), true; more; {
			a, err := c.net.QueryAs(ctx, cell, q, true)
			if more = a.More; err != nil {
				return nil, err
			}
			for i := range a.Topics {
				known[a.Topics[i].Name], q.After = positionOf(&a.Topics[i]), a.Topics[i].Name
			}
		}
		c.ends.mu.Lock()
		defer c.ends.mu.Unlock()
		c.ends.byCluster[v.Member(cell).ClusterID] = known
		return nil, nil
	})
}
