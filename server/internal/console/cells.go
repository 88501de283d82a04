package console

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/server/wire"
)

// topicReader reads topics and messages. *raft.Node implements it for one cluster.
type topicReader interface {
	Stats() (topics []proto.TopicStats, wall int64, err error)
	StatsOf(topic string) (s proto.TopicStats, wall int64, err error)
	Query(context.Context, proto.Query) (proto.Answer, error)
	StaleQuery(proto.Query) (proto.Answer, error)
	LoadPart(ctx context.Context, d *proto.Delivery, number uint32) ([]byte, error)
	StoredBytes([]proto.TopicInfo) ([]uint64, error)
	Secret() []byte
}

// installation reads topics and messages in all cells that are up. In its statistics, the incarnation of a topic or group is unique in the
// installation, and changes when the counters are summed over other cells than before. StoredBytes needs only the topics' names.
type installation interface {
	topicReader
	// Outline returns the number, state and reachability of each cell without a request. A single cluster lists none.
	Outline() wire.Cells
	// Refusal returns why this node's cell serves no messages, or nil.
	Refusal() error
	// AskHolders sends a raft.Node.OnAsk request to one node of each cell that is up and holds the topic. It returns the responses by cell.
	AskHolders(ctx context.Context, topic, subject string, question []byte) (map[int][]byte, error)
}

// outline returns the cells, or none in a single cluster.
func (c *Console) outline() wire.Cells {
	if c.cells == nil {
		return wire.Cells{}
	}
	return c.cells.Outline()
}

func (c *Console) hasCells() bool { return len(c.outline().Cells) > 0 }

func (c *Console) refusal() error {
	if c.cells == nil {
		return nil
	}
	return c.cells.Refusal()
}

// cellsStatus tells every page that the cluster is a cell.
type cellsStatus struct {
	Self int `json:"self"`
	// Active lists the cells that may be given topics.
	Active []int `json:"active"`
	// AllUp is false while counts and lists may lack a cell.
	AllUp bool `json:"allUp"`
}

func cellsStatusOf(outline wire.Cells) *cellsStatus {
	if len(outline.Cells) == 0 {
		return nil
	}
	s := &cellsStatus{Self: outline.Self, Active: []int{}, AllUp: true}
	for _, cell := range outline.Cells {
		s.AllUp = s.AllUp && cell.Up
		if cell.State == wire.CellActive {
			s.Active = append(s.Active, cell.ID)
		}
	}
	return s
}

// cellOffsetBits is the width of an offset within a cell. The offsets of /v1 have the cell's number above it.
const cellOffsetBits = 44

// part locates the messages of a topic in one cell.
type part struct {
	Cell        int    `json:"cell"`
	FirstOffset uint64 `json:"firstOffset"`
	NextOffset  uint64 `json:"nextOffset"`
	// OldestOffset is that of the requested group's oldest unacknowledged message.
	OldestOffset uint64 `json:"oldestOffset"`
	// NewestAt is when the newest message became visible, in Unix ms.
	NewestAt uint64 `json:"newestAt"`
}

// partReport is a cell's response to subjectPart. Its offsets are the cell's own, and the keys of Consumers are escaped group names.
type partReport struct {
	part
	Consumers map[string][]proto.ConsumerStats `json:"consumers"`
}

func (c *Console) answerPart(question []byte) ([]byte, error) {
	topic, group, _ := strings.Cut(string(question), "/")
	topic, group = unescape(topic), unescape(group)
	t, err := query.With(c.node.StaleQuery, query.Topic{Name: topic})
	if err != nil {
		return nil, err
	}
	r := partReport{part{FirstOffset: t.First, NextOffset: t.Next, NewestAt: t.Last.Ms}, map[string][]proto.ConsumerStats{}}
	if group != "" {
		r.OldestOffset, _ = c.node.OldestOffset(topic, group) // 0 if the group has not reached this cell yet
	}
	for name, consumers := range c.node.Consumers(topic) {
		if group == "" || name == group {
			r.Consumers[escape(name)] = consumers
		}
	}
	return json.Marshal(r)
}

// holdings is what only the nodes that store a topic know about it.
type holdings struct {
	// parts is nil in a single cluster.
	parts     []part
	consumers map[string][]proto.ConsumerStats
	// oldestOffset is set if a group was requested.
	oldestOffset uint64
}

// holdingsOf reads a topic's holdings, for one group unless group is empty.
func (c *Console) holdingsOf(ctx context.Context, topic, group string) (h holdings, err error) {
	if !c.hasCells() {
		h.consumers = c.node.Consumers(topic)
		if group != "" {
			h.oldestOffset, err = c.node.OldestOffset(topic, group)
		}
		return h, err
	}
	responses, err := c.cells.AskHolders(ctx, topic, subjectPart, []byte(encodeKey(seriesKey{topic, group})))
	if err != nil {
		return h, err
	}
	return mergeParts(responses)
}

func mergeParts(responses map[int][]byte) (holdings, error) {
	h := holdings{consumers: map[string][]proto.ConsumerStats{}}
	for _, cell := range slices.Sorted(maps.Keys(responses)) {
		var r partReport
		if err := json.Unmarshal(responses[cell], &r); err != nil {
			return h, err
		}
		base := uint64(cell) << cellOffsetBits
		h.parts = append(h.parts, part{cell, base | r.FirstOffset, base | r.NextOffset, base | r.OldestOffset, r.NewestAt})
		for group, consumers := range r.Consumers {
			h.consumers[unescape(group)] = append(h.consumers[unescape(group)], consumers...)
		}
	}
	if len(h.parts) > 0 {
		h.oldestOffset = h.parts[0].OldestOffset
	}
	for group, consumers := range h.consumers {
		h.consumers[group] = mergeConsumers(consumers)
	}
	return h, nil
}

// mergeConsumers sums the entries of a consumer that receives from several cells.
func mergeConsumers(all []proto.ConsumerStats) (merged []proto.ConsumerStats) {
	slices.SortStableFunc(all, func(a, b proto.ConsumerStats) int { return cmp.Compare(a.Name, b.Name) })
	for _, s := range all {
		if n := len(merged) - 1; n >= 0 && merged[n].Name == s.Name && merged[n].HTTP == s.HTTP {
			merged[n].Inflight += s.Inflight
			merged[n].LastAt = max(merged[n].LastAt, s.LastAt)
		} else {
			merged = append(merged, s)
		}
	}
	return merged
}
