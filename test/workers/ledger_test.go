package workers

import (
	"slices"
	"sync"
	"time"
)

// A ledger records which messages were sent, and which a handler has finished.
type ledger struct {
	mu       sync.Mutex
	accepted []int
	// handled has, for each message's number, the ID of each finished delivery.
	handled map[int][]string
}

// keepLedger lets every call of the handler succeed after the duration. A call that is cut off does not count.
func (r *rig) keepLedger(duration time.Duration) *ledger {
	l := &ledger{handled: map[int][]string{}}
	finish := func(c *call) {
		select {
		case <-c.ended:
		case <-time.After(duration):
			l.mu.Lock()
			defer l.mu.Unlock()
			l.handled[c.number()] = append(l.handled[c.number()], c.id)
			c.succeed()
		}
	}
	var running sync.WaitGroup
	r.Cleanup(running.Wait)
	running.Go(func() {
		for {
			select {
			case c := <-r.handler.calls:
				running.Go(func() { finish(c) })
			case <-r.Context().Done():
				return
			}
		}
	})
	return l
}

func (l *ledger) sent(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.accepted = append(l.accepted, n)
}

// progress returns a function that reports whether a message has been both sent and handled since.
func (l *ledger) progress() func() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	from := len(l.accepted) + 1 // one send may have begun
	return func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return from < len(l.accepted) && slices.ContainsFunc(l.accepted[from:], func(n int) bool { return l.handled[n] != nil })
	}
}

// check reports the messages that are missing, altered or stored twice, and returns the number of repeats.
func (l *ledger) check(r *rig) (repeats int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.accepted {
		if l.handled[n] == nil {
			r.Errorf("message %d was sent and never handled", n)
		}
	}
	for n, ids := range l.handled {
		if n < 0 {
			r.Errorf("the payloads of %v were altered", ids)
		} else if slices.Min(ids) != slices.Max(ids) {
			r.Errorf("message %d was stored more than once: %v", n, ids)
		}
		repeats += len(ids) - 1
	}
	r.Logf("%d sent, %d handled, %d repeats", len(l.accepted), len(l.handled), repeats)
	return repeats
}
