package api

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// batchWaitMax is the longest time for which a slow request holds up later sends to its topic.
const batchWaitMax = 20 * time.Millisecond

// A Batcher lets concurrent sends share a request. A send goes at once unless an earlier one to its topic is in
// flight, so batches form under load and a lone sender never waits.
//
// A batch gets one attempt. Each message that it has not stored is then sent alone by its caller, with the retries
// that its deadline leaves, so no message fails because of another.
type Batcher struct {
	client     *Client
	durability Durability

	mu     sync.Mutex
	topics map[string]*topicSends
}

// topicSends exists while a topic has requests in flight.
type topicSends struct {
	name     string
	inFlight int
	next     *sharedBatch
}

type sharedBatch struct {
	// messages has nil for a caller that left before the request.
	messages []*Message
	bytes    int
	callers  int
	timer    *time.Timer
	// cancel is set once the request has begun.
	cancel context.CancelFunc

	done chan struct{}
	// results has an error for each message that was not stored.
	results []SentMessage
}

// NewBatcher returns a Batcher that sends with one durability.
func NewBatcher(c *Client, d Durability) *Batcher {
	return &Batcher{client: c, durability: d, topics: map[string]*topicSends{}}
}

// Send is Client.Send for a message that has an idempotency key.
func (b *Batcher) Send(ctx context.Context, topic string, m Message) (SentMessage, error) {
	if !m.mayShare() || b.client.patience < 0 || ctx.Err() != nil {
		return b.sendAlone(ctx, topic, m, false)
	}
	t, batch, i := b.join(topic, m)
	if batch == nil {
		defer b.finish(t)
		return b.sendAlone(ctx, topic, m, false)
	}
	select {
	case <-ctx.Done():
		return SentMessage{}, &Error{Outcome: b.leave(batch, i), Cause: ctx.Err()}
	case <-batch.done:
	}
	if e := batch.results[i].Err; e != nil {
		m.Fresh, m.since = m.Fresh && !e.mayHaveArrived(), e.since
		late := e.since != nil && time.Since(*e.since) >= max(b.client.patience, holdMax)
		if late && e.unavailable() && len(b.client.neighbours) == 0 {
			return SentMessage{}, new(*e)
		}
		return b.sendAlone(ctx, topic, m, e.Outcome == errs.Unknown)
	}
	return batch.results[i], nil
}

func (b *Batcher) sendAlone(ctx context.Context, topic string, m Message, unknown bool) (SentMessage, error) {
	id, stored, err := b.client.Send(ctx, topic, m, b.durability)
	if e, ok := errors.AsType[*Error](err); ok {
		err = final(e, unknown)
	}
	return SentMessage{ID: id, Duplicate: stored.Duplicate}, err
}

// join adds a message to its topic's next batch. It returns no batch if the topic is idle: the caller then sends.
func (b *Batcher) join(topic string, m Message) (t *topicSends, batch *sharedBatch, index int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t = b.topics[topic]
	if t == nil {
		t = &topicSends{name: topic, inFlight: 1}
		b.topics[topic] = t
		return t, nil, 0
	}
	if t.next != nil && t.next.bytes+m.frameBytes() > limits.BatchBytesMax {
		b.flushLocked(t)
	}
	batch = t.next
	if batch == nil {
		batch = &sharedBatch{done: make(chan struct{})}
		t.next = batch
		batch.timer = time.AfterFunc(batchWaitMax, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.flushLocked(t)
		})
	}
	m.Body, m.Header = bytes.Clone(m.Body), m.Header.Clone() // a caller that leaves may reuse them
	batch.messages = append(batch.messages, &m)
	batch.bytes += m.frameBytes()
	batch.callers++
	if len(batch.messages) == limits.BatchMessagesMax {
		b.flushLocked(t)
	}
	return t, batch, len(batch.messages) - 1
}

// leave withdraws a caller whose context has ended, and returns the outcome of its message.
func (b *Batcher) leave(batch *sharedBatch, index int) errs.Outcome {
	b.mu.Lock()
	defer b.mu.Unlock()
	batch.callers--
	if batch.cancel == nil {
		batch.messages[index] = nil
		return errs.None
	}
	if batch.callers == 0 {
		batch.cancel()
	}
	return errs.Unknown
}

// finish follows each request.
func (b *Batcher) finish(t *topicSends) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.flushLocked(t)
	t.inFlight--
	if t.inFlight == 0 {
		delete(b.topics, t.name)
	}
}

func (b *Batcher) flushLocked(t *topicSends) {
	batch := t.next
	t.next = nil
	if batch == nil {
		return
	}
	batch.timer.Stop()
	if batch.callers == 0 {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	batch.cancel = cancel
	t.inFlight++
	go func() {
		defer cancel()
		batch.results = b.request(ctx, t.name, batch.messages)
		close(batch.done)
		runtime.Gosched() // the callers' next messages can then join the next batch
		b.finish(t)
	}()
}

func (b *Batcher) request(ctx context.Context, topic string, all []*Message) []SentMessage {
	messages := make([]Message, 0, len(all))
	for _, m := range all {
		if m != nil {
			messages = append(messages, *m)
		}
	}
	leave := b.client.Leaver()
	sent, stored, err := b.client.sendBatch(ctx, topic, messages, b.durability, true)
	failure, failed := errors.AsType[*Error](err)
	if failed && failure.unavailable() && ctx.Err() == nil {
		leave()
	}
	results := make([]SentMessage, len(all))
	for i, m := range all {
		results[i].Err = failure
		if m != nil && !failed {
			results[i], sent = sent[0], sent[1:]
			if results[i].Err != nil {
				results[i].Err = final(results[i].Err, stored.Repeated)
			}
		}
	}
	return results
}

// mayShare reports whether a message means the same in a batch. A hold or a durability applies to a whole request.
func (m *Message) mayShare() bool {
	for name := range m.Header {
		name = strings.ToLower(name)
		ofProtocol := strings.HasPrefix(name, "vqs-") || strings.HasPrefix(name, "tercet-")
		if ofProtocol && !strings.EqualFold(name, wire.HeaderKey) {
			return false
		}
	}
	return len(m.Body) <= limits.MessageBytesMax
}

// frameBytes is at least the size of the message in a batch.
func (m *Message) frameBytes() int {
	const namesAndNumbers = 256
	n := namesAndNumbers + len(m.Body) + len(m.ContentType) + len(m.Key) + len(m.Deployment) + len(m.DebounceKey)
	for name, values := range m.Header {
		for _, value := range values {
			n += len(name) + len(value) + len(": \n")
		}
	}
	return n
}

// BatchLength returns how many of the messages fit into a batch that every server accepts, and at least one.
func BatchLength(messages []Message) int {
	size := 0
	for i := range messages {
		size += messages[i].frameBytes()
		if i == limits.BatchMessagesMax || i > 0 && size > limits.BatchBytesMax {
			return i
		}
	}
	return len(messages)
}
