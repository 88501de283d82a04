package worker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	// suspectFrom is the number of expired leases from which every message is a suspect.
	suspectFrom = 2
	// postponeSecondsMax bounds the delay of a message that cannot start beside a suspect.
	postponeSecondsMax = 10
	// othersWaitMax bounds the time for which a message that runs alone waits for the running jobs.
	othersWaitMax = 10 * time.Second
)

var errCulprit = api.Final(fmt.Errorf("its worker ended each time: %d leases in a row expired without a result", limits.ExpiredLeasesMax))

// A record is what speaks against a message: its expired leases, and whether they make it a suspect.
type record struct {
	expired int
	suspect bool
}

func recordOf(m *api.Delivery) (r record) {
	r.suspect = m.Header.Get(wire.HeaderRunAlone) != ""
	if count := m.Header.Get(wire.HeaderExpiredLeases); count != "" {
		r.expired, _ = strconv.Atoi(count)
	} else if r.suspect { // feature level 10 has no count
		r.expired = suspectFrom
	}
	return r
}

// convicted reports whether the message is to become a dead letter without another run.
func (r record) convicted() bool { return r.expired >= limits.ExpiredLeasesMax }

// runsAlone reports whether one more expired lease would make the message a dead letter.
func (r record) runsAlone() bool { return r.expired == limits.ExpiredLeasesMax-1 }

// excludes reports whether r keeps another message from running beside it. A suspect with one expired lease is on its
// last delivery, and the job that ended its worker may be no suspect yet.
func (r record) excludes(other record) bool {
	return r.suspect && other.expired >= min(r.expired, suspectFrom)
}

// Suspects lets the workers that share it run one suspect at a time. The zero value is ready to use.
type Suspects struct {
	mu sync.Mutex
	// running has the records of the running messages that have expired leases.
	running []record
	// others counts the running messages that have none.
	others int
	// alone is set while a message that runs alone is admitted. It changes under mu.
	alone atomic.Pointer[soleRun]
}

// A soleRun is the turn of a message that runs alone. No other message is admitted until it ends.
type soleRun struct {
	// othersEnded is signalled when no other message is left running, and ended is closed after the message's lease.
	othersEnded, ended chan struct{}
}

// admit reports whether a message may start. If so, leave must follow.
func (s *Suspects) admit(r record) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.alone.Load() != nil || r.convicted():
		return false
	case r.expired == 0:
		s.others++
		return true
	case slices.ContainsFunc(s.running, func(other record) bool { return r.excludes(other) || other.excludes(r) }):
		return false
	}
	s.running = append(s.running, r)
	if r.runsAlone() {
		s.alone.Store(&soleRun{othersEnded: make(chan struct{}, 1), ended: make(chan struct{})})
		s.signalIfAlone()
	}
	return true
}

func (s *Suspects) leave(r record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.expired == 0 {
		s.others--
	} else {
		i := slices.Index(s.running, r)
		s.running = slices.Delete(s.running, i, i+1)
	}
	if r.runsAlone() {
		close(s.alone.Swap(nil).ended)
	}
	s.signalIfAlone()
}

func (s *Suspects) signalIfAlone() {
	if sole := s.alone.Load(); sole != nil && s.others+len(s.running) == 1 {
		syncutil.Signal(sole.othersEnded)
	}
}

// awaitOthers lets the admitted message that runs alone wait for the jobs that were running.
func (s *Suspects) awaitOthers(ctx context.Context, most time.Duration) {
	select {
	case <-s.alone.Load().othersEnded:
	case <-time.After(most):
	case <-ctx.Done():
	}
}

// awaitSoleRun waits while a message runs alone.
func (s *Suspects) awaitSoleRun(ctx context.Context) {
	if sole := s.alone.Load(); sole != nil {
		select {
		case <-sole.ended:
		case <-ctx.Done():
		}
	}
}

// postponement is 1 second, doubling with each handoff. It is shortened at random by up to half, so that suspects return one by one.
func postponement(m *api.Delivery) time.Duration {
	seconds := min(1<<min(handoffs(m), 10), postponeSecondsMax)
	return time.Duration(seconds-rand.IntN(seconds/2+1)) * time.Second
}

// screen reports whether a message may start. If not, it ends the lease. admitted is the result of Suspects.admit.
func (w *Worker) screen(stop context.Context, m *api.Delivery, r record, admitted bool) bool {
	if admitted && r.runsAlone() {
		w.Suspects.awaitOthers(stop, min(othersWaitMax, w.Lease/2)) // without a renewal, which would confirm the start
	}
	if admitted && !r.suspect && stop.Err() == nil {
		return true
	}
	var err error
	switch ctx := context.WithoutCancel(stop); {
	case stop.Err() != nil || r.expired == 0:
		w.giveBack(ctx, m)
	case r.convicted():
		err = w.fail(ctx, m, Backoff(m), errCulprit)
	case admitted && w.extend(ctx, m) == nil: // from this extension on, the lease counts against the message
		return true
	default:
		err = w.Client.HandOffFor(ctx, w.Topic, w.Group, m.Receipt, postponement(m))
	}
	if err != nil {
		w.Log.Warn("tercet: an unstarted message stays hidden until its lease expires", "id", m.ID, "error", err)
	}
	return false
}
