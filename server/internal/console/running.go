package console

import (
	"cmp"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

const (
	// runningQueriesMax bounds the search for a group's oldest running message in one cell. Each query ends at a
	// running message, or after 10,000 others.
	runningQueriesMax = 32
	runningTTL        = time.Second
)

// runningMessage is a message under lease.
type runningMessage struct {
	MessageID string `json:"messageId"`
	// Consumer is empty if the node no longer knows who received the message.
	Consumer   string `json:"consumer"`
	Valkey     bool   `json:"valkey"`
	Deliveries uint32 `json:"deliveries"`
	// Seconds is the time since the delivery. Extending the lease does not reset it.
	Seconds float64 `json:"seconds"`

	leasedAt int64
}

// oldestRunning returns the message that a group's consumers have held the longest, or nil if it finds none.
func (c *Console) oldestRunning(stats *proto.TopicStats, group string, held holdings, wall int64) *runningMessage {
	i := slices.IndexFunc(stats.Groups, func(g proto.GroupInfo) bool { return g.Name == group })
	if i < 0 || stats.Groups[i].Inflight == 0 {
		return nil
	}
	parts := held.parts
	if parts == nil {
		parts = []part{{OldestOffset: held.oldestOffset}}
	}
	found, _ := c.leases.get(seriesKey{stats.Name, group}, func() (found []runningMessage, _ error) {
		for _, p := range parts {
			found = c.appendRunning(found, stats.Name, &stats.Groups[i], p.OldestOffset)
		}
		return found, nil
	})
	if len(found) == 0 {
		return nil
	}
	oldest := slices.MinFunc(found, func(a, b runningMessage) int { return cmp.Compare(a.leasedAt, b.leasedAt) })
	oldest.Seconds = ageSeconds(oldest.leasedAt, wall)
	return &oldest
}

// appendRunning appends the first running messages from an offset on, within its cell. A failed read ends the search,
// because the rest of the page is still useful.
func (c *Console) appendRunning(found []runningMessage, topic string, g *proto.GroupInfo, from uint64) []runningMessage {
	q := query.Browse{Topic: topic, Group: g.Name, From: from, Max: 1,
		Filter: proto.MessageFilter{State: proto.StateLeased}}
	for i := 0; i < runningQueriesMax && len(found) < g.Inflight; i++ {
		page, err := query.With(c.topics.StaleQuery, q)
		if err != nil {
			break
		}
		if len(page.Messages) > 0 {
			if m, ok := c.leaseOf(topic, g.Name, page.Messages[0].ID); ok {
				found = append(found, m)
			}
		}
		q.From = page.Next
		if q.From == 0 || q.From>>cellOffsetBits != from>>cellOffsetBits {
			break
		}
	}
	return found
}

// leaseOf describes a message's lease, unless that has ended.
func (c *Console) leaseOf(topic, group string, id proto.MessageID) (m runningMessage, ok bool) {
	t, err := query.With(c.topics.StaleQuery, query.Timeline{Topic: topic, ID: id.Original()})
	secret := c.topics.Secret()
	if err != nil || secret == nil {
		return m, false
	}
	for _, g := range t.Groups {
		if g.Group != group || g.State != proto.StateLeased {
			continue
		}
		m = runningMessage{MessageID: proto.NewSealer(secret).MessageID(id), Consumer: g.By, Deliveries: g.Count,
			Valkey: g.Consumer != proto.HTTPConsumer, leasedAt: g.LeasedAt}
		if m.Valkey {
			m.Consumer = g.Consumer
		}
		return m, true
	}
	return m, false
}
