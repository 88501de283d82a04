package worker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	// suspectFrom is the number of expired leases from which every message is a suspect.
	suspectFrom = 2
	// postponeSecondsMax bounds the delay of a message that cannot start beside a suspect.
	postponeSecondsMax = 10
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
}

// admit reports whether a message may start. If so, leave must follow.
func (s *Suspects) admit(r record) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(s.running, func(other record) bool { return r.excludes(other) || other.excludes(r) }) {
		return false
	}
	s.running = append(s.running, r)
	return true
}

func (s *Suspects) leave(r record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.running, r)
	s.running = slices.Delete(s.running, i, i+1)
}

// postponement is 1 second, doubling with each handoff. It is shortened at random by up to half, so that suspects return one by one.
func postponement(m *api.Delivery) time.Duration {
	seconds := min(1<<min(handoffs(m), 10), postponeSecondsMax)
	return time.Duration(seconds-rand.IntN(seconds/2+1)) * time.Second
}

// screen decides on a message with expired leases. If it may start, screen reports true, and Suspects.leave must
// follow. Otherwise it ends the lease.
func (w *Worker) screen(ctx context.Context, m *api.Delivery, r record) bool {
	var err error
	switch {
	case r.expired >= limits.ExpiredLeasesMax:
		err = w.fail(ctx, m, Backoff(m), errCulprit)
	case !w.Suspects.admit(r):
		err = w.Client.HandOffFor(ctx, w.Topic, w.Group, m.Receipt, postponement(m))
	case !r.suspect:
		return true
	default:
		// From this extension on, the lease counts against the message.
		if err = w.extend(ctx, m); err == nil {
			return true
		}
		w.Suspects.leave(r)
		err = w.Client.HandOffFor(ctx, w.Topic, w.Group, m.Receipt, postponement(m))
	}
	if err != nil {
		w.Log.Warn("tercet: an unstarted message stays hidden until its lease expires", "id", m.ID, "error", err)
	}
	return false
}
