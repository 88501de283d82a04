package replica

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/node/handle"
	"tercet.dev/tercet/raft/internal/clock"
)

// DateSubject is the subject of requests for a node's Unix time. The response is a varint of milliseconds.
const DateSubject = "date"

// CmdSetDate is the kind of the command that records the date, which package engine does not export.
const CmdSetDate engine.Kind = 60

const (
	// dateEvery is how often a leader asks the voters while its own clock differs from the agreed date.
	dateEvery = time.Second
	// dateWait is how long it waits for the remaining voters if the first majority disagrees.
	dateWait = 500 * time.Millisecond
	// dateTimeout limits one attempt, and dateRetry is the pause after a failed request.
	dateTimeout = 5 * time.Second
	dateRetry   = 50 * time.Millisecond
)

// dateKeeper replicates the date on which the voters agree, from which keys learn of downtime. See
// "Key time" in raft/DESIGN.md.
type dateKeeper struct {
	r     *Replica
	store handle.Date
	busy  atomic.Bool
	// askedAt is used only by Tick.
	askedAt time.Time
}

// ServeDate answers a request with the subject DateSubject.
func (r *Replica) ServeDate([]byte) ([]byte, error) {
	return binary.AppendVarint(nil, r.Clock.Date()), nil
}

// resumed reports whether the leader of a term may serve. Otherwise it begins to count the downtime,
// and opens the service afterwards. It does not block.
func (d *dateKeeper) resumed(term uint64) bool {
	if d.r.Engine.Level() < feature.Level6 {
		d.r.Clock.Resume()
	}
	if d.r.Clock.Continuous() {
		return true
	}
	d.start(func() {
		if d.record(term, true) { // otherwise watchOpening starts over
			d.r.Clock.Resume()
			d.r.opened(term)
		}
	})
	return false
}

// step records a step of the voters' clocks, so that the next outage does not count it as downtime.
func (d *dateKeeper) step() {
	term := d.r.OpenTerm()
	if term == 0 || d.r.Engine.Level() < feature.Level6 || time.Since(d.askedAt) < dateEvery {
		return
	}
	if _, differs := d.own().Correct(d.store.DateOffset()); differs {
		d.askedAt = time.Now()
		d.start(func() { d.record(term, false) })
	}
}

// uncounted estimates the downtime that no leader has counted yet, by this node's clock alone.
func (d *dateKeeper) uncounted() int64 {
	if d.r.Clock.Continuous() || d.r.Engine.Level() < feature.Level6 {
		return 0
	}
	return max(d.own().Low-d.store.DateOffset(), 0)
}

func (d *dateKeeper) start(attempt func()) {
	if d.busy.CompareAndSwap(false, true) {
		d.r.tasks.Go(func() {
			defer d.busy.Store(false)
			attempt()
		})
	}
}

// record reports whether the replicated date agrees with the voters, after correcting it if necessary.
func (d *dateKeeper) record(term uint64, outage bool) bool {
	ctx, cancel := context.WithTimeout(context.Background(), dateTimeout)
	defer cancel()
	agreed, ok := d.survey(ctx)
	if !ok || d.r.Raft.CurrentTerm() != term {
		return false
	}
	offset, differs := agreed.Correct(d.store.DateOffset())
	return !differs || d.r.Urgently(ctx, d.store.SetDate(offset, outage)) == nil
}

// survey reads the voters' clocks.
func (d *dateKeeper) survey(ctx context.Context) (clock.Bounds, bool) {
	voters := d.r.Voters()
	responses := make(chan clock.Bounds, len(voters))
	for _, id := range voters {
		d.r.tasks.Go(func() {
			if reading, ok := d.read(ctx, id); ok {
				responses <- reading
			}
		})
	}
	var readings []clock.Bounds
	for wait := time.After(dateWait); ; {
		select {
		case reading := <-responses:
			readings = append(readings, reading)
		case <-wait:
			wait = nil
		case <-ctx.Done():
			return clock.Bounds{}, false
		case <-d.r.tasks.Done():
			return clock.Bounds{}, false
		}
		agreed, ok := clock.Agree(readings, len(voters))
		if ok && (wait == nil || len(readings) == len(voters) || agreed.High-agreed.Low <= clock.DateTolerance) {
			return agreed, true
		}
	}
}

// read asks a voter for its clock until it responds or ctx ends.
func (d *dateKeeper) read(ctx context.Context, id engine.NodeID) (clock.Bounds, bool) {
	if id == d.r.cfg.ID {
		return d.own(), true
	}
	for {
		sent := d.r.Clock.Cluster()
		response, err := d.r.cfg.Ask(ctx, id, DateSubject, nil)
		if date, n := binary.Varint(response); err == nil && n > 0 {
			return clock.Bounds{Low: date - d.r.Clock.Cluster(), High: date - sent}, true
		}
		if d.r.tasks.Sleep(ctx, dateRetry) != nil {
			return clock.Bounds{}, false
		}
	}
}

func (d *dateKeeper) own() clock.Bounds {
	before, date, after := d.r.Clock.Cluster(), d.r.Clock.Date(), d.r.Clock.Cluster()
	return clock.Bounds{Low: date - after, High: date - before}
}
