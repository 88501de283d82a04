package proposal

import (
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// popWait is how long a committed pop waits for the in-sync zones. Too few copies of a pop can only repeat a job, but a reply
// that comes after the client's timeout loses it. With two periods of Leader.ReleasePops, this stays within 100 ms.
const popWait = 50 * time.Millisecond

// acks holds the applied publishes that wait for the disks of the zones they require (R4). There is one queue per durability level, in
// log order.
type acks struct {
	// watermark returns two indexes: the last that is on disk on every in-sync node, and the last that is on disk on every voter.
	watermark func() (inSync, all uint64)
	// zones returns how many zones have a log index on disk.
	zones func(index uint64) int
	// intended returns the minimum number of zones that durability AllZones requires, even if there are fewer voters.
	intended func() int
	// replied, if set, is called after publishes were acknowledged.
	replied func()

	mu     sync.Mutex
	closed bool
	inSync []*command.Op
	all    []*command.Op
	// pops is the queue of the pops that require the in-sync zones. Those up to the index overdue have waited for popWait.
	pops    []*command.Op
	overdue uint64
	// ages has the last index of pops at each recent call of releasePops, which saves a timestamp for each pop.
	ages []age
}

type age struct {
	index uint64
	at    time.Time
}

// add queues an applied publish, or returns it to its sender for a retry if this node no longer leads.
func (a *acks) add(o *command.Op) {
	a.mu.Lock()
	closed := a.closed
	switch {
	case closed:
	case o.Require == AllZones:
		a.all = append(a.all, o)
	case o.Pops:
		a.pops = append(a.pops, o)
	default:
		a.inSync = append(a.inSync, o)
	}
	a.mu.Unlock()
	if closed {
		o.EndAgain(true)
	}
}

// advance acknowledges the publishes that are now on disk in the zones they require. It is called, from any goroutine, whenever the
// replicated index (watermark) or the in-sync set changes.
func (a *acks) advance() {
	a.mu.Lock()
	if len(a.inSync) == 0 && len(a.all) == 0 && len(a.pops) == 0 {
		a.mu.Unlock()
		return
	}
	inSync, all := a.watermark()
	var ready, dropped []*command.Op
	a.inSync, ready, dropped = reached(a.inSync, inSync, ready, dropped)
	a.all, ready, dropped = reached(a.all, all, ready, dropped)
	a.pops, ready, dropped = reached(a.pops, max(inSync, a.overdue), ready, dropped)
	a.mu.Unlock()
	pause.Point("acks: reply")
	for _, o := range dropped {
		o.EndAgain(true)
	}
	var index uint64
	zones := 0
	reply := ready[:0]
	for _, o := range ready {
		if o.Reply.Index != index {
			index = o.Reply.Index
			zones = a.zones(index)
		}
		if o.Require == AllZones && zones < a.intended() {
			endUnreplicated(o) // a voter was removed after the publish was proposed
			continue
		}
		o.Reply.Zones = zones
		reply = append(reply, o)
	}
	repliedTo(reply)
	if len(reply) > 0 && a.replied != nil {
		a.replied()
	}
}

// releasePops acknowledges the pops that were already waiting at a call popWait ago.
func (a *acks) releasePops(now time.Time) {
	a.mu.Lock()
	if len(a.pops) > 0 {
		a.ages = append(a.ages, age{a.pops[len(a.pops)-1].Reply.Index, now})
	}
	for len(a.ages) > 0 && now.Sub(a.ages[0].at) >= popWait {
		a.overdue, a.ages = a.ages[0].index, a.ages[1:]
	}
	a.mu.Unlock()
	a.advance()
}

// giveUp fails the publishes that wait for every voter, because one is unavailable. Otherwise they would stay outstanding until their
// deadlines and block their client sessions, which allow only a limited range of outstanding sequence numbers.
func (a *acks) giveUp() {
	a.advance()
	a.mu.Lock()
	out := a.all
	a.all = nil
	a.mu.Unlock()
	for _, o := range out {
		endUnreplicated(o)
	}
}

// endUnreplicated ends a command that is committed, but required every zone to have it on disk while one zone is unavailable.
func endUnreplicated(o *command.Op) {
	o.End(command.Outcome{Kind: command.Refused, Err: errs.New(errs.OutcomeUnknown, "committed, but not yet replicated to a zone that is unreachable or was removed")})
}

// reached removes publishes from the head of queue: those with a log index up to mark, which is durable in the required zones, go to ready,
// and those whose callers gave up go to dropped. The latter have not reached their zones and must not be acknowledged, because the caller
// may be waiting for a retry.
func reached(queue []*command.Op, mark uint64, ready, dropped []*command.Op) (rest, readyOut, droppedOut []*command.Op) {
	n := 0
	for ; n < len(queue); n++ {
		if o := queue[n]; o.Reply.Index <= mark {
			ready = append(ready, o)
		} else if o.Dropped.Load() {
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

// setClosed stops or resumes accepting publishes that wait for other zones' disks. Stopping returns all waiting publishes to their senders
// for a retry, because the replication they wait for belongs to a term that has ended.
func (a *acks) setClosed(closed bool) {
	a.mu.Lock()
	a.closed = closed
	var out []*command.Op
	if closed {
		out = slices.Concat(a.inSync, a.all, a.pops)
		a.inSync, a.all, a.pops, a.ages = nil, nil, nil, nil
	}
	a.mu.Unlock()
	for _, o := range out {
		o.EndAgain(true)
	}
}

// waiting returns how many publishes wait for other zones' disks.
func (a *acks) waiting() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.inSync) + len(a.all) + len(a.pops)
}
