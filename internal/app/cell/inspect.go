package cell

import (
	"cmp"
	"context"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// This file has the reads of a node that are not queries.

type partRequest struct {
	Index  uint64
	Large  engine.Large
	Number uint32
}

var askPart = network.Subject[partRequest, []byte]{Name: "part", Repeatable: true}

// LoadPart returns one part of a large message, from the cell that has it.
func (r *Router) LoadPart(ctx context.Context, d *engine.Delivery, number uint32) ([]byte, error) {
	if d.ID.Shard == r.net.View().Self || d.Large == nil {
		return r.node.LoadPart(ctx, d, number)
	}
	return askPart.Ask(ctx, r.net, d.ID.Shard, partRequest{d.ID.Index, *d.Large, number})
}

func (r *Router) servePart(ctx context.Context, q partRequest) ([]byte, error) {
	return r.node.LoadPart(ctx, &engine.Delivery{ID: engine.MessageID{Index: q.Index}, Large: &q.Large}, q.Number)
}

// MembersOf returns the nodes that have a copy of a message.
func (r *Router) MembersOf(id engine.MessageID) (nodes []raft.NodeStatus) {
	m := r.net.View().Member(id.Shard)
	if m == nil {
		return r.Status().Nodes
	}
	for _, node := range m.Nodes {
		nodes = append(nodes, raft.NodeStatus{ID: node.ID, Zone: node.Zone})
	}
	return nodes
}

type memberRequest struct {
	Name  string
	Query []byte
}

var askMember = network.Subject[memberRequest, []byte]{Name: "member", Repeatable: true}

// QueryMember reads the state of the named member of the cell that the query's message ID names.
func (r *Router) QueryMember(ctx context.Context, name string, q engine.Query) (engine.Answer, error) {
	if r.net.View().Cells == nil {
		return r.node.QueryMember(ctx, name, q)
	}
	cell := q.ID.Shard
	q.ID = network.LocalID(q.ID)
	raw, err := askMember.Ask(ctx, r.net, cell, memberRequest{name, engine.AppendQuery(nil, &q)})
	if err != nil {
		return engine.Answer{}, err
	}
	return engine.DecodeAnswer(raw)
}

func (r *Router) serveMember(ctx context.Context, request memberRequest) ([]byte, error) {
	q, err := engine.DecodeQuery(request.Query)
	if err != nil {
		return nil, err
	}
	a, err := r.node.QueryMember(ctx, request.Name, q)
	return engine.AppendAnswer(nil, &a), err
}

// askSizes returns the size of each named topic in a cell. Names are bytes, because a Valkey key need not be UTF-8.
var askSizes = network.Subject[[][]byte, []uint64]{Name: "sizes", Repeatable: true}

// StoredBytes returns the approximate size of each topic in the cells that are up.
func (r *Router) StoredBytes(topics []engine.TopicInfo) ([]uint64, error) {
	v := r.net.View()
	if v.Cells == nil {
		return r.node.StoredBytes(topics)
	}
	ctx, cancel := context.WithTimeout(context.Background(), staleTimeout)
	defer cancel()
	held := func(cell route.Cell) (indexes []int, names [][]byte) {
		for i := range topics {
			if v.Route(topics[i].Name).Holds(cell) {
				indexes, names = append(indexes, i), append(names, []byte(topics[i].Name))
			}
		}
		return indexes, names
	}
	cells := reader{net: r.net, view: v, mode: staleRead}.reachable(v.IDs())
	parts, _ := network.Each(cells, func(cell route.Cell) ([]uint64, error) {
		if _, names := held(cell); names != nil {
			return askSizes.Ask(ctx, r.net, cell, names)
		}
		return nil, nil
	})
	sizes := make([]uint64, len(topics))
	for n, part := range parts {
		indexes, _ := held(cells[n])
		for i, size := range part {
			sizes[indexes[i]] += size
		}
	}
	return sizes, nil
}

func (r *Router) serveSizes(_ context.Context, names [][]byte) ([]uint64, error) {
	topics := make([]engine.TopicInfo, len(names))
	for i, name := range names {
		if a, err := r.node.StaleQuery(engine.Query{Kind: engine.QueryTopic, Topic: string(name)}); err == nil {
			topics[i] = a.Topics[0]
		}
	}
	return r.node.StoredBytes(topics)
}

// askStats returns the counters of the named topic, or with no name of all that a cell holds.
var askStats = network.Subject[[]byte, []byte]{Name: "stats", Repeatable: true}

func (r *Router) serveStats(_ context.Context, name []byte) ([]byte, error) {
	var stats []engine.TopicStats
	var err error
	if len(name) == 0 {
		stats, _, err = r.node.Stats()
	} else if s, _, err := r.node.StatsOf(string(name)); err == nil {
		stats = append(stats, s)
	}
	return cellStats(stats).encode(), err
}

// cellStats is the response to askStats.
type cellStats []engine.TopicStats

// encode nests an answer with the groups in one with the topics, since an encoded answer has either
// topics or the later fields of groups.
func (stats cellStats) encode() []byte {
	var topics, groups engine.Answer
	for _, s := range stats {
		t := engine.TopicInfo{Name: s.Name, Incarnation: s.Incarnation, Published: s.Published, Delayed: s.Delayed, Groups: len(s.Groups)}
		t.Settings.Paused = s.Paused
		topics.Topics, groups.Groups = append(topics.Topics, t), append(groups.Groups, s.Groups...)
	}
	topics.Last = string(engine.AppendAnswer(nil, &groups))
	return engine.AppendAnswer(nil, &topics)
}

// decodeStats is the inverse of cellStats.encode. A cell that has failed has no topics.
func decodeStats(raw []byte) (stats cellStats) {
	topics, _ := engine.DecodeAnswer(raw)
	groups, _ := engine.DecodeAnswer([]byte(topics.Last))
	for _, t := range topics.Topics {
		own := groups.Groups[:min(t.Groups, len(groups.Groups))]
		groups.Groups = groups.Groups[len(own):]
		stats = append(stats, engine.TopicStats{Name: t.Name, Incarnation: t.Incarnation, Published: t.Published,
			Delayed: t.Delayed, Paused: t.Settings.Paused, Groups: own})
	}
	return stats
}

// Stats returns the counters of all topics, summed over the cells that are up.
func (r *Router) Stats() ([]engine.TopicStats, int64, error) {
	if v := r.net.View(); v.Cells != nil {
		return r.stats(v, v.IDs(), "")
	}
	return r.node.Stats()
}

// StatsOf is Stats for one topic.
func (r *Router) StatsOf(topic string) (engine.TopicStats, int64, error) {
	v := r.net.View()
	if v.Cells == nil {
		return r.node.StatsOf(topic)
	}
	stats, wall, err := r.stats(v, v.Route(topic).Holders(), topic)
	if len(stats) == 0 {
		return engine.TopicStats{}, wall, cmp.Or[error](err, errs.Of(errs.TopicNotFound))
	}
	return stats[0], wall, nil
}

func (r *Router) stats(v *network.View, cells []route.Cell, topic string) (all []engine.TopicStats, wall int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), staleTimeout)
	defer cancel()
	up := reader{net: r.net, view: v, mode: staleRead}.reachable(cells)
	if len(up) == 0 {
		return nil, 0, network.Unavailable(cells[0])
	}
	encoded, failures := network.Each(up, func(cell route.Cell) ([]byte, error) { return askStats.Ask(ctx, r.net, cell, []byte(topic)) })
	index := map[string]int{}
	for n, raw := range encoded {
		for _, t := range decodeStats(raw) {
			if !v.Route(t.Name).Holds(up[n]) {
				continue
			}
			if _, known := index[t.Name]; !known {
				index[t.Name], all = len(all), append(all, engine.TopicStats{Name: t.Name, Paused: t.Paused})
			}
			s := &all[index[t.Name]]
			s.Incarnation, s.Published, s.Delayed = s.Incarnation+incarnation(up[n], t.Incarnation), s.Published+t.Published, s.Delayed+t.Delayed
			s.Groups = mergeGroups(s.Groups, t.Groups, up[n])
		}
	}
	for i := range all {
		if d := v.Route(all[i].Name).Desired; d.Active() {
			all[i].Published += d.Published
			d.AddRetired(all[i].Groups)
		}
	}
	if !slices.Contains(failures, nil) {
		err = failures[0]
	}
	return all, r.WallTime().UnixMilli(), err
}
