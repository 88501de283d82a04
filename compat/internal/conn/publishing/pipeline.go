// Package publishing sends the pipelined PUBLISH commands of a connection in the background, so that
// the writes between them share log entries and the messages share broadcasts.
package publishing

import (
	"bytes"
	"sync"

	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/compat/internal/pubsub"
)

// A connection queues messages up to queueBytes, each counted with messageOverhead.
const (
	queueBytes      = 256 << 10
	messageOverhead = 128
)

// Pipeline publishes messages in order, each once the connection's earlier commands have completed.
type Pipeline struct {
	Replies *replies.Queue
	// Publish delivers messages and returns the number of recipients of each.
	Publish func([]pubsub.Message) []int

	mu sync.Mutex
	// A goroutine runs while there are messages. slots holds their replies.
	messages []pubsub.Message
	slots    []*replies.Slot
	bytes    int
}

func sizeOf(m pubsub.Message) int { return len(m.Channel) + len(m.Payload) + messageOverhead }

// Fits reports whether the queue has room for a message.
func (p *Pipeline) Fits(m pubsub.Message) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.bytes+sizeOf(m) <= queueBytes
}

// Add queues a copy of the current command's message.
func (p *Pipeline) Add(m pubsub.Message) {
	p.mu.Lock()
	defer p.mu.Unlock()
	m.Channel, m.Payload = bytes.Clone(m.Channel), bytes.Clone(m.Payload)
	p.messages, p.slots = append(p.messages, m), append(p.slots, p.Replies.Reserve(nil))
	p.bytes += sizeOf(m)
	if len(p.messages) == 1 {
		go p.run()
	}
}

// Busy reports whether messages are queued.
func (p *Pipeline) Busy() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.messages) > 0
}

func (p *Pipeline) run() {
	for messages, slots := p.advance(0); len(messages) > 0; {
		n := p.Replies.AwaitEarlier(slots...)
		for i, recipients := range p.Publish(messages[:n]) {
			w := slots[i].Buffer()
			w.Int(int64(recipients))
			slots[i].Set(w.B)
		}
		p.Replies.Flush()
		messages, slots = p.advance(n)
	}
}

// advance drops the first n messages and returns the rest.
func (p *Pipeline) advance(n int) ([]pubsub.Message, []*replies.Slot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range p.messages[:n] {
		p.bytes -= sizeOf(m)
	}
	p.messages, p.slots = p.messages[n:], p.slots[n:]
	if len(p.messages) == 0 {
		p.messages, p.slots = nil, nil
	}
	return p.messages, p.slots
}
