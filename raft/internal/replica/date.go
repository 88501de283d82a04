package replica

import (
	"context"
	"encoding/binary"
	"math"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/clock"
)

// DateSubject is the subject of requests for a node's Unix time. The response is a varint of milliseconds.
const DateSubject = "date"

const (
	// dateEvery is how often a leader asks the voters while its own clock differs from the agreed date.
	dateEvery = time.Second
	// dateIdleEvery is how often it asks otherwise, since the others may have been corrected.
	dateIdleEvery = 5 * time.Second
	// dateWait is how long it waits for the remaining voters if the first majority disagrees.
	dateWait = 500 * time.Millisecond
	// dateTimeout limits one attempt, and dateRetry is the pause after a failed request.
	dateTimeout = 5 * time.Second
	dateRetry   = 50 * time.Millisecond
)

// A dateCause says why the agreed date changes.
type dateCause uint8

const (
	// clockStep means that the clocks have changed while cluster time was running.
	clockStep dateCause = iota
	// outage means that cluster time has stood still.
	outage
)

// dateReplicator replicates the date on which the voters agree. See "The date" in raft/DESIGN.md.
type dateReplicator struct {
	r    *Replica
	busy atomic.Bool
	// askedAt is used only by Tick.
	askedAt time.Time
}

// ServeDate answers a request with the subject DateSubject.
func (r *Replica) ServeDate([]byte) ([]byte, error) {
	return binary.AppendVarint(nil, r.Clock.Date()), nil
}

// ResetDate lowers the replicated wall time to the agreed date. This replica must be serving as leader.
func (r *Replica) ResetDate(ctx context.Context) error {
	d := &r.date
	agreed, ok := d.survey(ctx)
	if !ok || agreed.High-agreed.Low > 2*proto.DateSkewMax {
		return errs.New(errs.Precondition, "no majority of the nodes agrees on the date").
			WithHint("start all nodes and correct their clocks; tercet doctor compares them")
	}
	// Entries that carry the old date must precede the reset.
	if err := d.correct(ctx, agreed, clockStep); err != nil {
		return err
	}
	return r.Urgently(ctx, &proto.SetDate{Offset: r.Engine.Date().Offset, Reset: true})
}

// bootstrap proposes a cluster's first command, whose timestamp becomes the agreed date. It does not block.
func (d *dateReplicator) bootstrap(first *proto.Init) {
	d.r.tasks.Go(func() {
		if agreed, ok := d.survey(context.Background()); ok { // otherwise watchOpening starts over
			d.r.Clock.Bootstrap(agreed.Low)
			d.r.Service.Urge(first, nil)
		}
	})
}

// resumed reports whether the leader of a term may serve. Otherwise it begins to count the downtime,
// and opens the service afterwards. It does not block.
func (d *dateReplicator) resumed(term uint64) bool {
	if d.r.Clock.Continuous() {
		return true
	}
	d.start(func() {
		if d.record(term, outage) { // otherwise watchOpening starts over
			d.r.Clock.Resume()
			d.r.opened(term)
		}
	})
	return false
}

// step records a step of the voters' clocks, so that timestamps follow it and the next outage does not count it as downtime.
func (d *dateReplicator) step() {
	term := d.r.OpenTerm()
	if term == 0 || time.Since(d.askedAt) < dateEvery {
		return
	}
	if _, differs := d.nearest(d.own()); differs || !d.r.cfg.VirtualClock && time.Since(d.askedAt) >= dateIdleEvery {
		d.askedAt = time.Now()
		d.start(func() { d.record(term, clockStep) })
	}
}

// uncounted estimates the downtime that no leader has counted yet, by this node's clock alone.
func (d *dateReplicator) uncounted() int64 {
	if d.r.Clock.Continuous() {
		return 0
	}
	s := d.r.Engine.Date()
	return max(d.own().Low-s.Offset-s.SetBack, 0)
}

func (d *dateReplicator) start(attempt func()) {
	if d.busy.CompareAndSwap(false, true) {
		d.r.tasks.Go(func() {
			defer d.busy.Store(false)
			attempt()
		})
	}
}

// record reports whether the replicated date agrees with the voters, after correcting it if necessary.
func (d *dateReplicator) record(term uint64, why dateCause) bool {
	ctx, cancel := context.WithTimeout(context.Background(), dateTimeout)
	defer cancel()
	agreed, ok := d.survey(ctx)
	return ok && d.r.Raft.CurrentTerm() == term && d.correct(ctx, agreed, why) == nil
}

// correct moves the replicated date into the bounds.
func (d *dateReplicator) correct(ctx context.Context, agreed clock.Bounds, why dateCause) error {
	offset, differs := d.nearest(agreed)
	if !differs {
		return nil
	}
	if err := d.r.Urgently(ctx, &proto.SetDate{Offset: offset, Outage: why == outage}); err != nil {
		return err
	}
	return d.r.Urgently(ctx, &proto.Tick{}) // reads take the date from the last entry's timestamp
}

// nearest returns the offset within the bounds that is nearest to the replicated one, and whether they differ.
//
// A virtual clock is never lowered, since it is ahead on purpose.
func (d *dateReplicator) nearest(b clock.Bounds) (offset int64, differs bool) {
	if d.r.cfg.VirtualClock {
		b.High = math.MaxInt64
	}
	return b.Correct(d.r.Engine.Date().Offset)
}

// survey reads the voters' clocks.
func (d *dateReplicator) survey(ctx context.Context) (clock.Bounds, bool) {
	ctx, cancel := context.WithTimeout(ctx, dateTimeout)
	defer cancel()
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
func (d *dateReplicator) read(ctx context.Context, id proto.NodeID) (clock.Bounds, bool) {
	if id == d.r.cfg.ID {
		return d.own(), true
	}
	for {
		sent := d.r.Clock.Cluster()
		response, err := d.r.cfg.Ask(ctx, id, DateSubject, nil)
		if wall, n := binary.Varint(response); err == nil && n > 0 {
			return clock.Bounds{Low: wall - d.r.Clock.Cluster(), High: wall - sent}, true
		}
		if d.r.tasks.Sleep(ctx, dateRetry) != nil {
			return clock.Bounds{}, false
		}
	}
}

func (d *dateReplicator) own() clock.Bounds {
	before, wall, after := d.r.Clock.Cluster(), d.r.Clock.Date(), d.r.Clock.Cluster()
	return clock.Bounds{Low: wall - after, High: wall - before}
}
