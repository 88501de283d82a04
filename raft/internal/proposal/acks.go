package proposal

import (
	"sync"

	"tercet.dev/tercet/internal/errs"
)

// acks holds the publishes that are applied and wait for the disks of the zones they require (R4). Applied in
// the order of their entries, they wait in that order, one queue for each requirement.
type acks struct {
	// watermark returns the last index that every node of the in-sync set, and every voter, has on disk.
	watermark func() (inSync, all uint64)
	// zones counts the zones that hold an index.
	zones func(index uint64) int
	// intended returns how many zones AllZones requires at least, however few voters there are.
	intended func() int

	mu     sync.Mutex
	closed bool
	inSync []*op
	all    []*op
}

// add takes an applied publish.
func (a *acks) add(o *op) {
	a.mu.Lock()
	closed := a.closed
	switch {
	case closed:
	case o.require == AllZones:
		a.all = append(a.all, o)
	default:
		a.inSync = append(a.inSync, o)
	}
	a.mu.Unlock()
	if closed {
		o.endAgain(true)
	}
}

// advance ends the publishes whose watermark has been reached. It is called whenever a mark or the in-sync set
// changed, from any goroutine.
func (a *acks) advance() {
	a.mu.Lock()
	if len(a.inSync) == 0 && len(a.all) == 0 {
		a.mu.Unlock()
		return
	}
	inSync, all := a.watermark()
	var ready, dropped []*op
	a.inSync, ready, dropped = reached(a.inSync, inSync, ready, dropped)
	a.all, ready, dropped = reached(a.all, all, ready, dropped)
	a.mu.Unlock()
	for _, o := range dropped {
		o.endAgain(true)
	}
	var index uint64
	zones := 0
	reply := ready[:0]
	for _, o := range ready {
		if o.reply.Index != index {
			index = o.reply.Index
			zones = a.zones(index)
		}
		if o.require == AllZones && zones < a.intended() {
			o.endUnreplicated() // a voter was removed after the publish was proposed
			continue
		}
		o.reply.Zones = zones
		reply = append(reply, o)
	}
	repliedTo(reply)
}

// giveUp ends the publishes that wait for every voter, now that one is away. Until their deadlines they would hold back the
// lowest number of their intakes, and with it all that these may still bring.
func (a *acks) giveUp() {
	a.advance()
	a.mu.Lock()
	out := a.all
	a.all = nil
	a.mu.Unlock()
	for _, o := range out {
		o.endUnreplicated()
	}
}

// endUnreplicated ends a committed op that required every zone and cannot reach one.
func (o *op) endUnreplicated() {
	o.end(outcome{kind: refused, err: errs.New(errs.OutcomeUnknown, "committed, but not yet replicated to a zone that is unreachable or was removed")})
}

// reached takes the head of queue: what lies up to index mark is ready, and what nobody waits for any more need not stay.
// That is no acknowledgement: its caller may be waiting for the next attempt.
func reached(queue []*op, mark uint64, ready, dropped []*op) (rest, readyOut, droppedOut []*op) {
	n := 0
	for ; n < len(queue); n++ {
		if o := queue[n]; o.reply.Index <= mark {
			ready = append(ready, o)
		} else if o.dropped.Load() {
			dropped = append(dropped, o)
		} else {
			break
		}
	}
	if n == len(queue) {
		clear(queue)
		return queue[:0], ready, dropped
	}
	return queue[n:], ready, dropped
}

// setClosed closes or opens. Closing sends everything that waits back to its origins: the marks it waits for are
// of a term that is over.
func (a *acks) setClosed(closed bool) {
	a.mu.Lock()
	a.closed = closed
	var out []*op
	if closed {
		out = append(a.inSync, a.all...)
		a.inSync, a.all = nil, nil
	}
	a.mu.Unlock()
	for _, o := range out {
		o.endAgain(true)
	}
}

// waiting returns how many publishes wait.
func (a *acks) waiting() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.inSync) + len(a.all)
}
