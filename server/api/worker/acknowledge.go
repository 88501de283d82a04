package worker

import (
	"context"
	"sync"

	"tercet.dev/tercet/internal/limits"
)

// acknowledgementsMax is the number of acknowledgement requests in flight beyond which only a full one is sent.
const acknowledgementsMax = 2

// An acknowledger makes one request for the messages that finish while earlier requests are in flight.
type acknowledger struct {
	w *Worker
	// done is called with the number of messages of each request.
	done func(n int)

	mu       sync.Mutex
	receipts []string
	senders  int
}

// add queues an acknowledgement. The caller may be the one that sends the queue.
func (a *acknowledger) add(ctx context.Context, receipt string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.receipts = append(a.receipts, receipt)
	if a.senders >= acknowledgementsMax && len(a.receipts)%limits.ReceiveBatchMax != 0 {
		return
	}
	a.senders++
	for len(a.receipts) > 0 && (a.senders <= acknowledgementsMax || len(a.receipts) >= limits.ReceiveBatchMax) {
		a.mu.Unlock()
		letHandlersFinish()
		a.mu.Lock()
		n := min(len(a.receipts), limits.ReceiveBatchMax)
		batch := a.receipts[:n:n]
		a.receipts = a.receipts[n:]
		a.mu.Unlock()
		a.send(ctx, batch)
		a.mu.Lock()
	}
	a.senders--
}

func (a *acknowledger) send(ctx context.Context, receipts []string) {
	if len(receipts) == 0 {
		return
	}
	if err := a.w.Client.AcknowledgeAll(ctx, a.w.Topic, a.w.Group, receipts); err != nil {
		a.w.Log.Warn("tercet: messages were not acknowledged and may be delivered again", "error", err)
	}
	a.done(len(receipts))
}
