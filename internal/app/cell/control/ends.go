package control

import (
	"cmp"
	"context"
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
	byCluster map[string]map[string]engine.StreamID
}

// read returns the end of a topic in each cell, or else its last known end. The error says that some
// cell did not answer.
func (k *ends) read(ctx context.Context, n *network.Network, topic string, cells []route.Cell) (desired.Positions, error) {
	ctx, cancel := context.WithTimeout(ctx, holderTimeout)
	defer cancel()
	v := n.View()
	ids, failures := network.Each(cells, func(cell route.Cell) (engine.StreamID, error) {
		if !n.Up(cell) {
			return engine.StreamID{}, network.Unavailable(cell)
		}
		a, err := n.Query(ctx, cell, engine.Query{Kind: engine.QueryTopic, Topic: topic})
		if err == nil {
			return a.Topics[0].Last, nil
		} else if Missing(err) {
			err = nil
		}
		return engine.StreamID{}, err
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
			k.byCluster[m.ClusterID] = map[string]engine.StreamID{}
		}
		if failures[i] == nil {
			k.byCluster[m.ClusterID][topic] = ids[i]
		}
		out[cell] = k.byCluster[m.ClusterID][topic]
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
		known := map[string]engine.StreamID{}
		for q, more := (engine.Query{Kind: engine.QueryTopics, Max: 1000}), true; more; {
			a, err := c.net.QueryAs(ctx, cell, q, true)
			if more = a.More; err != nil {
				return nil, err
			}
			for i := range a.Topics {
				known[a.Topics[i].Name], q.After = a.Topics[i].Last, a.Topics[i].Name
			}
		}
		c.ends.mu.Lock()
		defer c.ends.mu.Unlock()
		c.ends.byCluster[v.Member(cell).ClusterID] = known
		return nil, nil
	})
}
