package region

import (
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// dueOrder keeps the delayed, keyed messages of a topic in order. The home rounds each remaining delay up to whole seconds and
// starts it on arrival, so a message could otherwise be due before one that an earlier request carried. Times are this cluster's,
// in Unix ms.
type dueOrder struct {
	mu   sync.Mutex
	last map[series]predecessor
}

// series identifies messages that are due in publish order.
type series struct {
	topic string
	delay time.Duration
}

// predecessor is the last message of a series that the home has stored. It is due at dueBy or earlier.
type predecessor struct{ publishedAt, dueBy int64 }

func newDueOrder() *dueOrder { return &dueOrder{last: map[series]predecessor{}} }

func seriesOf(d *proto.Delivery) (s series, ok bool) {
	s = series{headerOf(d, topicHeader), durationOf(d, delayHeader, time.Second)}
	return s, s.delay > 0 && (headerOf(d, envelopePrefix+proto.HeaderKey) != "" || headerOf(d, envelopePrefix+proto.HeaderConcurrencyKey) != "")
}

// remaining is the delay that Backdate leaves a message of the series.
func (s series) remaining(age time.Duration) time.Duration {
	return max(s.delay-age.Truncate(time.Second), 0)
}

// ages returns the ages to state for the messages of a request that is sent now. An age is understated if the message could
// otherwise be due before its predecessor.
func (o *dueOrder) ages(messages []*proto.Delivery, now int64) []time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	ages, inRequest := make([]time.Duration, len(messages)), map[series]predecessor{}
	for i, d := range messages {
		ages[i] = ageOf(d, now)
		s, ok := seriesOf(d)
		if !ok {
			continue
		}
		before, ok := inRequest[s]
		if !ok {
			before = o.last[s]
		}
		if d.PublishedAt < before.publishedAt {
			continue // a redriven dead letter
		}
		if wait := time.Duration(before.dueBy-now) * time.Millisecond; s.remaining(ages[i]) < wait {
			ages[i] = max(s.delay-wait, 0)
		}
		inRequest[s] = predecessor{d.PublishedAt, now + s.remaining(ages[i]).Milliseconds()}
	}
	return ages
}

// stored notes that the home has stored a message with the age that ages returned, and responded at the given time.
func (o *dueOrder) stored(d *proto.Delivery, age time.Duration, responded int64) {
	s, ok := seriesOf(d)
	if !ok || s.remaining(age) == 0 {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if d.PublishedAt >= o.last[s].publishedAt {
		o.last[s] = predecessor{d.PublishedAt, responded + s.remaining(age).Milliseconds()}
	}
}

// forget frees the memory. It is safe once the outbox has been empty for a while, since later messages start their full delay later.
func (o *dueOrder) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.last = map[series]predecessor{}
}
