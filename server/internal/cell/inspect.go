package cell

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// This file has the reads of a node that are not queries.

type partRequest struct {
	Index  uint64
	Large  proto.Large
	Number uint32
}

var askPart = network.Subject[partRequest, []byte]{Name: "part", Repeatable: true}

// LoadPart returns one part of a large message, from the cell that has it.
func (r *Router) LoadPart(ctx context.Context, d *proto.Delivery, number uint32) ([]byte, error) {
	if d.ID.Shard == r.net.View().Self || d.Large == nil {
		return r.node.LoadPart(ctx, d, number)
	}
	return askPart.Ask(ctx, r.net, d.ID.Shard, partRequest{d.ID.Index, *d.Large, number})
}

func (r *Router) servePart(ctx context.Context, q partRequest) ([]byte, error) {
	return r.node.LoadPart(ctx, &proto.Delivery{ID: proto.MessageID{Index: q.Index}, Large: &q.Large}, q.Number)
}

// MembersOf returns the nodes that have a copy of a message.
func (r *Router) MembersOf(id proto.MessageID) (nodes []raft.NodeStatus) {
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

var askMember = network.Subject[memberRequest, proto.Answer]{Name: "member", Repeatable: true}

// QueryMember reads the state of the named member of the cell that the query's message ID names.
func (r *Router) QueryMember(ctx context.Context, name string, q proto.Query) (proto.Answer, error) {
	if r.net.View().Cells == nil {
		return r.node.QueryMember(ctx, name, q)
	}
	cell := q.ID.Shard
	q.ID = network.LocalID(q.ID)
	return askMember.Ask(ctx, r.net, cell, memberRequest{name, proto.AppendQuery(nil, &q)})
}

func (r *Router) serveMember(ctx context.Context, request memberRequest) (proto.Answer, error) {
	q, err := proto.DecodeQuery(request.Query)
	if err != nil {
		return proto.Answer{}, err
	}
	return r.node.QueryMember(ctx, request.Name, q)
}

// askSizes returns the size of each named topic in a cell. Names are bytes, because a Valkey key need not be UTF-8.
var askSizes = network.Subject[[][]byte, []uint64]{Name: "sizes", Repeatable: true, Timeout: staleTimeout}

// StoredBytes returns the approximate size of each topic in the cells that are up.
func (r *Router) StoredBytes(topics []proto.TopicInfo) ([]uint64, error) {
	v := r.net.View()
	if v.Cells == nil {
		return r.node.StoredBytes(topics)
	}
	sizes := make([]uint64, len(topics))
	network.Each(reader{net: r.net, view: v, mode: staleRead}.reachable(v.IDs()), func(cell route.Cell) (part []uint64, err error) {
		var sums []*uint64
		var names [][]byte
		for i := range topics {
			if v.Route(topics[i].Name).Holds(cell) {
				sums, names = append(sums, &sizes[i]), append(names, []byte(topics[i].Name))
			}
		}
		if names != nil {
			part, err = askSizes.Ask(context.Background(), r.net, cell, names)
		}
		for i, size := range part {
			atomic.AddUint64(sums[i], size)
		}
		return part, err
	})
	return sizes, nil
}

func (r *Router) serveSizes(_ context.Context, names [][]byte) ([]uint64, error) {
	topics := make([]proto.TopicInfo, len(names))
	for i, name := range names {
		topics[i], _ = query.With(r.node.StaleQuery, query.Topic{Name: string(name)}) // a missing topic has no size
	}
	return r.node.StoredBytes(topics)
}

// askStats returns the counters of the named topic, or with no name of all that a cell holds.
// Its Last is a second answer with their groups, since an encoded answer has either topics or the later fields of groups.
var askStats = network.Subject[[]byte, proto.Answer]{Name: "stats", Repeatable: true, Timeout: staleTimeout}

func (r *Router) serveStats(_ context.Context, name []byte) (_ proto.Answer, err error) {
	var stats []proto.TopicStats
	if len(name) == 0 {
		stats, _, err = r.node.Stats()
	} else if s, _, err := r.node.StatsOf(string(name)); err == nil {
		stats = append(stats, s)
	}
	var topics, groups proto.Answer
	for _, s := range stats {
		t := proto.TopicInfo{Name: s.Name, Incarnation: s.Incarnation, Published: s.Published, Delayed: s.Delayed, Groups: len(s.Groups)}
		t.Settings.Paused = s.Paused
		topics.Topics, groups.Groups = append(topics.Topics, t), append(groups.Groups, s.Groups...)
	}
	topics.Last = string(proto.AppendAnswer(nil, &groups))
	return topics, err
}

// Stats returns the counters of all topics, summed over the cells that are up.
func (r *Router) Stats() ([]proto.TopicStats, int64, error) {
	if v := r.net.View(); v.Cells != nil {
		return r.stats(v, v.IDs(), "")
	}
	return r.node.Stats()
}

// StatsOf is Stats for one topic.
func (r *Router) StatsOf(topic string) (proto.TopicStats, int64, error) {
	v := r.net.View()
	if v.Cells == nil {
		return r.node.StatsOf(topic)
	}
	stats, wall, err := r.stats(v, v.Route(topic).Holders(), topic)
	if len(stats) == 0 {
		return proto.TopicStats{}, wall, cmp.Or[error](err, errs.Of(errs.TopicNotFound))
	}
	return stats[0], wall, nil
}

func (r *Router) stats(v *network.View, cells []route.Cell, topic string) (all []proto.TopicStats, wall int64, err error) {
	up := reader{net: r.net, view: v, mode: staleRead}.reachable(cells)
	if len(up) == 0 {
		return nil, 0, network.Unavailable(cells[0])
	}
	answers, failures := network.Each(up, func(cell route.Cell) (proto.Answer, error) {
		return askStats.Ask(context.Background(), r.net, cell, []byte(topic))
	})
	index := map[string]int{}
	for n, a := range answers {
		rest, _ := proto.DecodeAnswer([]byte(a.Last)) // a cell that has failed has no topics
		for _, t := range a.Topics {
			groups := rest.Groups[:min(t.Groups, len(rest.Groups))]
			rest.Groups = rest.Groups[len(groups):]
			if !v.Route(t.Name).Holds(up[n]) {
				continue
			}
			if _, known := index[t.Name]; !known {
				index[t.Name], all = len(all), append(all, proto.TopicStats{Name: t.Name, Paused: t.Settings.Paused})
			}
			s := &all[index[t.Name]]
			s.Incarnation, s.Published, s.Delayed = s.Incarnation+incarnation(up[n], t.Incarnation), s.Published+t.Published, s.Delayed+t.Delayed
			s.Groups = mergeGroups(s.Groups, groups, up[n])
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
