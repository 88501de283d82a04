package region

import (
	"context"
	"math"
	"sync"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// attempts tracks which messages of an outbox the home may have stored. It must look for those in all its
// cells, and takes the others while cells are down.
type attempts struct {
	mu sync.Mutex
	// The messages below floor count as sent, and so do a topic's below its entry in next.
	floor uint64
	next  map[string]uint64
}

// reset counts all messages that the outbox has now as sent, since a former leader may have had them.
func (a *attempts) reset(ctx context.Context, n *Neighbour) {
	a.floor, a.next = math.MaxUint64, map[string]uint64{}
	answer, err := n.router.node.Query(ctx, engine.Query{Kind: engine.QueryTopic, Topic: n.Outbox()})
	if err == nil {
		a.floor = answer.Topics[0].Next
	} else if errs.CodeOf(err) == errs.TopicNotFound {
		a.floor = 0
	}
}

// compact frees the topics' entries. Call it when no message waits.
func (a *attempts) compact() {
	for _, next := range a.next {
		a.floor = max(a.floor, next)
	}
	clear(a.next)
}

// sent records that the home may have stored a topic's messages up to d.
func (a *attempts) sent(topic string, d *engine.Delivery) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.next[topic] = max(a.next[topic], d.Receipt.Offset+1)
}

// unsent returns how many of a topic's first messages the home cannot have stored.
func (a *attempts) unsent(topic string, messages []*engine.Delivery) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, d := range messages {
		if d.Receipt.Offset < max(a.floor, a.next[topic]) || headerOf(d, forwardingHeader) != "" {
			return i
		}
	}
	return len(messages)
}
