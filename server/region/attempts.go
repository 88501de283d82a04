package region

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// attemptsTable has the attempts of each neighbour.
const attemptsTable = "relocation"

// attempts is a write-ahead record of the messages of an outbox that the home may have stored. The home must
// look for those in all its cells, and takes the others while cells are down.
type attempts struct {
	// The record is void in a restored cluster, which has another ID. One that has a Term is void too: it was
	// stored while a leader of 0.4.0 or older, which would not have kept it, could follow.
	ClusterID string `json:"clusterId"`
	Term      uint64 `json:"term,omitempty"`
	// Incarnation is the outbox's.
	Incarnation uint64 `json:"incarnation"`
	// The messages below Floor count as sent, and so do a topic's below its entry in Next.
	Floor uint64            `json:"floor"`
	Next  map[string]uint64 `json:"next,omitempty"`

	stored proto.StoredDocument
}

// loadAttempts reads the record. Without a valid one, all messages of the outbox count as sent.
func (n *Neighbour) loadAttempts(ctx context.Context) (*attempts, error) {
	outbox, err := query.Read(ctx, n.router.node, query.Topic{Name: n.Outbox()})
	if err != nil && errs.CodeOf(err) != errs.TopicNotFound {
		return nil, err
	}
	stored, err := query.Read(ctx, n.router.node, query.Document{Table: attemptsTable, Key: n.Region})
	if err != nil {
		return nil, err
	}
	a, status := &attempts{Next: map[string]uint64{}}, n.router.node.Status()
	if stored != nil {
		a.stored = *stored
	}
	if json.Unmarshal(a.stored.Value, a) != nil || a.ClusterID != status.ClusterID || a.Term != 0 {
		a.Floor = outbox.Next
	} else if a.Incarnation != outbox.Incarnation {
		a.Floor, a.Next = 0, map[string]uint64{}
	}
	a.ClusterID, a.Term, a.Incarnation, a.Floor = status.ClusterID, 0, outbox.Incarnation, max(a.Floor, outbox.First)
	maps.DeleteFunc(a.Next, func(_ string, next uint64) bool { return next <= a.Floor })
	return a, nil
}

// saveAttempts stores the record as if the pending messages had been sent. It fails if another leader has
// changed it.
func (n *Neighbour) saveAttempts(ctx context.Context, a *attempts, pending map[string][]*proto.Delivery) error {
	ahead := *a
	ahead.Next = maps.Clone(a.Next)
	for topic, messages := range pending {
		ahead.sent(topic, messages)
	}
	value := encode(ahead)
	if len(value) > limits.DocumentBytesMax {
		ahead.Floor, ahead.Next = max(a.Floor, slices.Max(slices.Collect(maps.Values(ahead.Next)))), nil
		value = encode(ahead)
	}
	if len(pending) == 0 && bytes.Equal(value, a.stored.Value) {
		return nil
	}
	reply, err := n.router.propose(ctx, &proto.Document{
		Table: attemptsTable, Key: n.Region, Value: value, IfRevision: a.stored.Revision, IfAbsent: a.stored.Revision == 0,
	})
	a.stored = proto.StoredDocument{Value: value, Revision: reply.Revision}
	return err
}

// sent notes that the home may have stored messages of a topic.
func (a *attempts) sent(topic string, messages []*proto.Delivery) {
	for _, d := range messages {
		a.Next[topic] = max(a.Next[topic], d.Receipt.Offset+1)
	}
}

// unsent returns how many of a topic's first messages the home cannot have stored.
func (a *attempts) unsent(topic string, messages []*proto.Delivery) int {
	for i, d := range messages {
		if d.Receipt.Offset < max(a.Floor, a.Next[topic]) || headerOf(d, forwardingHeader) != "" {
			return i
		}
	}
	return len(messages)
}
