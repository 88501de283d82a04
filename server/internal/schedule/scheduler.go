// Package schedule publishes messages at the times of cron expressions. The contract is in docs/schedules.md, and DESIGN.md says why each
// tick is published exactly once.
package schedule

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// Backend is the part of *raft.Node that the package uses.
type Backend interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	Leading() (term uint64, ok bool)
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
	OnAsk(subject string, answer func(question []byte) ([]byte, error))
	AskLeader(ctx context.Context, subject string, question []byte) ([]byte, error)
	WallTime() time.Time
	Secret() []byte
}

const (
	// concurrency is how many ticks are published at once, so that they share log entries.
	concurrency = 128
	// commandTimeout bounds one tick, and the read of one page.
	commandTimeout = 10 * time.Second
	// sleepMax bounds a sleep, because timers do not follow steps of the wall clock.
	sleepMax = time.Second
	// retryMin and retryMax bound the exponential back-off of a schedule whose publish is refused.
	retryMin, retryMax = time.Second, 30 * time.Second
	// reloadPause is the pause after a reload, as a multiple of its duration. A burst of edits then takes few reloads.
	reloadPause = 4
	// failureRunesMax bounds the error in a record.
	failureRunesMax = 256
	// pageMax is the largest page of schedules.
	pageMax = 1000
)

// A Scheduler serves /v1/schedules on every node, and publishes the ticks while its node is the leader.
type Scheduler struct {
	backend    Backend
	checkTopic func(topic string) error
	log        hclog.Logger
	metrics    *metrics
	// warnings limits the log lines about failed ticks.
	warnings rate.Sometimes
	// flushes asks Run for a pass at once. Run closes the channel that it receives when the pass is done.
	flushes chan chan struct{}

	mu sync.Mutex
	// timers has an entry for each schedule while this node leads. It is only a hint: each tick is decided from the stored record.
	timers map[string]timer
}

// A timer says when the leader looks at a schedule next.
type timer struct {
	// revision is that of the record from which at was computed.
	revision uint64
	// at is zero for a paused schedule.
	at time.Time
	// failure is the error of the last attempt. backoff is the time from it until at, or 0 if no retry
	// is pending because the tick was passed over.
	failure string
	backoff time.Duration
}

func (t timer) failing() bool { return t.failure != "" && !t.at.IsZero() }

// New returns a Scheduler, which publishes nothing until Run is called.
// checkTopic, unless it is nil, refuses a topic that cannot have a schedule.
func New(b Backend, checkTopic func(topic string) error, log hclog.Logger) *Scheduler {
	s := &Scheduler{backend: b, checkTopic: checkTopic, log: log, metrics: newMetrics(),
		warnings: rate.Sometimes{Interval: time.Second}, flushes: make(chan chan struct{})}
	b.OnAsk(statusSubject, s.answerStatus)
	b.OnAsk(flushSubject, s.answerFlush)
	return s
}

// Run publishes ticks whenever the node is the leader, until ctx ends.
func (s *Scheduler) Run(ctx context.Context) {
	leader, stop := s.backend.Watch(raft.WatchLeader, "")
	defer stop()
	for ctx.Err() == nil {
		if term, ok := s.backend.Leading(); ok {
			s.lead(ctx, term, leader)
			continue
		}
		select {
		case <-leader:
		case <-ctx.Done():
		}
	}
}

// lead publishes ticks until the term or ctx ends. leader signals changes of leadership.
func (s *Scheduler) lead(ctx context.Context, term uint64, leader <-chan struct{}) {
	edits, stop := s.backend.Watch(raft.WatchDocuments, table)
	defer stop()
	defer s.setTimers(nil)
	var (
		stale    = true    // the timers may lack an edit
		reloadAt time.Time // the earliest time of the next reload
		flush    chan struct{}
	)
	for s.leads(ctx, term) {
		if stale && (flush != nil || !time.Now().Before(reloadAt)) {
			start := time.Now()
			err := s.reload(ctx)
			reloadAt = time.Now().Add(min(reloadPause*time.Since(start), commandTimeout))
			stale = err != nil
			if stale && s.leads(ctx, term) {
				s.log.Warn("cannot read the schedules", "error", err)
				reloadAt = time.Now().Add(retryMin)
			}
		}
		s.publishDue(ctx, term)
		if flush != nil && !stale {
			close(flush)
		}
		flush = nil

		sleep := sleepMax
		if at := s.earliest(true); !at.IsZero() {
			sleep = min(sleep, at.Sub(s.backend.WallTime()))
		}
		if stale {
			sleep = min(sleep, time.Until(reloadAt))
		}
		select {
		case <-ctx.Done():
		case <-leader:
		case <-time.After(sleep):
		case <-edits:
			stale = true
		case flush = <-s.flushes:
			select {
			case <-edits:
				stale = true
			default:
			}
		}
	}
}

func (s *Scheduler) leads(ctx context.Context, term uint64) bool {
	current, ok := s.backend.Leading()
	return ok && current == term && ctx.Err() == nil
}

func (s *Scheduler) setTimers(timers map[string]timer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timers = timers
}

// reload rebuilds the timers from the stored schedules. It decodes only those that have changed. Only the goroutine of Run changes the
// timers, or starts goroutines that do, so reload reads them without the lock.
func (s *Scheduler) reload(ctx context.Context) error {
	timers, now := make(map[string]timer, len(s.timers)), s.backend.WallTime()
	for doc, err := range documents(ctx, s.backend, "") {
		if err != nil {
			return err
		}
		t := s.timers[doc.Key]
		if t.revision != doc.Revision {
			t = newTimer(doc, now)
		}
		timers[doc.Key] = t
	}
	s.setTimers(timers)
	return nil
}

// newTimer returns the timer of a stored schedule. That of an unreadable schedule is due at once, so that tick reports the error.
func newTimer(doc *proto.StoredDocument, now time.Time) timer {
	t := timer{revision: doc.Revision, at: now}
	if r, err := decode(doc); err == nil {
		t.failure = r.Failure
		if c, err := r.calendar(); err == nil {
			t.at = r.wakeAt(c)
		}
	}
	return t
}

// earliest returns the earliest time of any timer, with or without those that wait to retry. It is zero if there is none.
func (s *Scheduler) earliest(retries bool) (at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.timers {
		if !t.at.IsZero() && (retries || t.backoff == 0) && (at.IsZero() || t.at.Before(at)) {
			at = t.at
		}
	}
	return at
}

// publishDue attempts one tick of each schedule whose timer is due, oldest first.
func (s *Scheduler) publishDue(ctx context.Context, term uint64) {
	type dueTimer struct {
		name string
		timer
	}
	var due []dueTimer
	now := s.backend.WallTime()
	for name, t := range s.timers {
		if !t.at.IsZero() && !t.at.After(now) {
			due = append(due, dueTimer{name, t})
		}
	}
	slices.SortFunc(due, func(a, b dueTimer) int { return a.at.Compare(b.at) })
	var ticks errgroup.Group
	ticks.SetLimit(concurrency)
	for _, d := range due {
		if !s.leads(ctx, term) {
			break
		}
		ticks.Go(func() error {
			next, err := s.tick(ctx, d.name)
			switch {
			case err == nil:
				if next.revision == d.revision { // nothing was published
					next.failure = d.failure
				}
			case errs.CodeOf(err) == errs.Conflict || !s.leads(ctx, term):
				return nil // the timer stays due, and the next pass reads the record again
			default:
				d.revision = cmp.Or(next.revision, d.revision)
				next = s.backOff(d.name, d.timer, err)
				next.revision = s.storeFailure(ctx, d.name, next)
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.timers[d.name] = next
			return nil
		})
	}
	_ = ticks.Wait() // the functions return no errors
}

// backOff reports a failed tick and returns the timer of its retry.
func (s *Scheduler) backOff(name string, t timer, err error) timer {
	s.metrics.failures.Inc()
	if t.failure == "" {
		s.warnings.Do(func() {
			s.log.Warn("a schedule cannot publish, and will retry", "schedule", hclog.Quote(name), "error", err)
		})
	}
	t.failure, t.backoff = err.Error(), min(max(2*t.backoff, retryMin), retryMax)
	t.at = s.backend.WallTime().Add(t.backoff)
	return t
}

// storeFailure writes a timer's failure to its record, so that it survives edits and changes of leader,
// and returns the timer's new revision. If that fails, the next failed attempt tries again.
func (s *Scheduler) storeFailure(ctx context.Context, name string, t timer) uint64 {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	failure := fmt.Sprintf("%.*s", failureRunesMax, t.failure)
	r, _ := find(ctx, s.backend, name)
	if r == nil || r.revision != t.revision || r.Failure == failure {
		return t.revision
	}
	r.Failure = failure
	value, err := r.encode()
	if err != nil {
		return t.revision
	}
	reply, err := propose(ctx, s.backend, &proto.Document{Table: table, Key: name, Value: value, IfRevision: r.revision})
	if err != nil {
		return t.revision
	}
	return reply.Revision
}

// tick publishes a schedule's pending tick if it is due, and returns the schedule's next timer. It is safe to call at any time and on any
// node: the publish succeeds only together with the cursor's advance, and only if the record has not changed since it was read.
func (s *Scheduler) tick(ctx context.Context, name string) (timer, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	r, err := find(ctx, s.backend, name)
	if r == nil {
		return timer{}, err
	}
	c, err := r.calendar()
	if err != nil {
		return timer{}, err
	}
	now := s.backend.WallTime()
	due := r.pending(c, now)
	if due.IsZero() || due.After(now) {
		return timer{revision: r.revision, at: due, failure: r.Failure}, nil
	}
	var missed []proto.Header
	if first := c.next(r.Cursor); first.Before(due) {
		missed = []proto.Header{{Name: wire.HeaderScheduleMissedSince, Value: formatUTC(first)}}
	}
	r.Cursor, r.LastDue, r.Failure = due, due, ""
	value, err := r.encode()
	if err != nil {
		return timer{}, err
	}
	reply, err := propose(ctx, s.backend, &proto.ConditionalPublish{Table: table, Key: name, IfRevision: r.revision, Value: value, Publish: r.publish(due, missed...)})
	if err != nil {
		return timer{revision: r.revision}, err
	}
	s.metrics.published(s.backend.WallTime().Sub(due), missed != nil)
	return timer{revision: reply.Published.Index, at: r.wakeAt(c)}, nil
}
