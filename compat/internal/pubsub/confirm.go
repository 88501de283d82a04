package pubsub

import (
	"encoding/binary"
	"math"
	"sync"

	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// A command that has logged messages replies once all nodes have delivered them, so that nothing which
// follows the reply can overtake them. The commands that are waiting on a node share one broadcast.

// Tally counts the recipients of a transaction's messages.
type Tally struct {
	Receipts []uint64
	// Counts has an element for each receipt. Confirm sets them.
	Counts []int
	// Large gives the nodes more time.
	Large bool
}

// Add gives a message its receipt, and returns its position in t.
func (f *Feed) Add(t *Tally, m *Message) int {
	m.Receipt = f.receipt.Add(1)
	t.Receipts, t.Counts, t.Large = append(t.Receipts, m.Receipt), append(t.Counts, 0), t.Large || IsLarge(m.Payload)
	return len(t.Receipts) - 1
}

// IsLarge reports whether a message counts against the budget for large buffers.
func IsLarge(payload []byte) bool { return len(payload) > limits.BroadcastBytesMax }

// round is the work of one broadcast.
type round struct {
	index   uint64
	tallies []*Tally
	done    []func()
}

type rounds struct {
	mu      sync.Mutex
	next    round
	running bool
}

// Confirm calls done, which must not block, once the nodes that respond in time have delivered the
// messages up to a committed log index.
func (f *Feed) Confirm(index uint64, done func(), tallies ...*Tally) {
	r := &f.rounds
	r.mu.Lock()
	defer r.mu.Unlock()
	r.next = round{max(r.next.index, index), append(r.next.tallies, tallies...), append(r.next.done, done)}
	if !r.running {
		r.running = true
		go func() {
			for next := r.take(); next.done != nil; next = r.take() {
				f.confirm(next)
			}
		}()
	}
}

// Await is the synchronous form of Confirm.
func (f *Feed) Await(index uint64, tallies ...*Tally) {
	done := make(chan struct{})
	f.Confirm(index, func() { close(done) }, tallies...)
	<-done
}

func (r *rounds) take() (next round) {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, r.next, r.running = r.next, round{}, r.next.done != nil
	return next
}

func (f *Feed) confirm(r round) {
	request, patience, last := binary.AppendUvarint(append([]byte(notify.Magic), notify.OpConfirm), r.index), timeout, uint64(0)
	for _, t := range r.tallies {
		for _, receipt := range t.Receipts {
			request, last = codec.AppendVarint(request, int64(receipt-last)), receipt
		}
		clear(t.Counts)
		if t.Large {
			patience = partTimeout
		}
	}
	others := make(chan [][]byte, 1)
	go func() { others <- f.relay.ask(asking, patience, request) }()
	here := f.relay.Serve(request)
	for _, response := range append(<-others, here) {
		in := codec.Reader{Rest: response}
		for _, t := range r.tallies {
			for i := range t.Counts {
				t.Counts[i] += int(in.UpTo(math.MaxInt32))
			}
		}
	}
	for _, done := range r.done {
		done()
	}
}
