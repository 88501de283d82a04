package replica

import (
	"context"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// readTimeout bounds one round of evidence. A leader without a majority loses its lease long before.
const readTimeout = 2 * time.Second

// Evidence waits until a majority of voters is known to have answered something sent at or after the given time, in the
// term this node leads.
type Evidence func(ctx context.Context, since time.Time) error

// readRounds makes reads linearizable (R7, decision 13): a majority answered a request that was sent after the
// read arrived, in the present term. Reads that arrive while a round is under way wait for the next one, together.
type readRounds struct {
	evidence Evidence
	now      func() time.Time

	wake chan struct{}

	mu      sync.Mutex
	ctx     context.Context // ends with run
	closed  bool
	waiting []func(error)
}

func newReadRounds(now func() time.Time, wait Evidence) *readRounds {
	return &readRounds{now: now, evidence: wait, wake: make(chan struct{}, 1)}
}

// confirm calls done once this node is known to have led after the call, or with why that is not known. done must
// not block.
func (r *readRounds) confirm(done func(error)) {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		done(context.Canceled)
		return
	}
	r.waiting = append(r.waiting, done)
	first := len(r.waiting) == 1
	r.mu.Unlock()
	if first {
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
}

// run holds the rounds until stop is closed.
func (r *readRounds) run(stop <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	r.mu.Lock()
	r.ctx = ctx
	r.mu.Unlock()
	go func() {
		select {
		case <-stop:
			cancel()
		case <-ctx.Done():
		}
	}()
	for {
		select {
		case <-r.wake:
			r.round(nil)
		case <-stop:
			r.mu.Lock()
			r.closed = true
			r.mu.Unlock()
			r.round(context.Canceled)
			return
		}
	}
}

func (r *readRounds) round(err error) {
	r.mu.Lock()
	waiting := r.waiting
	r.waiting = nil
	r.mu.Unlock()
	if len(waiting) == 0 {
		return
	}
	if err == nil {
		ctx, cancel := context.WithTimeout(r.ctx, readTimeout)
		err = r.evidence(ctx, r.now())
		cancel()
	}
	for _, done := range waiting {
		done(err)
	}
}

// evidenceSince waits until a majority answered something sent at or after since (decision 13).
func (r *Replica) evidenceSince(ctx context.Context, since time.Time) error {
	term := r.openTerm.Load()
	if term == 0 {
		return hraft.ErrNotLeader
	}
	// Only to have heartbeats sent at once; what it says is not evidence, since it also counts answers to
	// requests that were sent before.
	r.Raft.VerifyLeader()
	return r.trans.Load().Watermark().WaitConfirmed(ctx, term, since)
}

// StaleQuery reads what this node has applied, which may be behind what was acknowledged.
func (r *Replica) StaleQuery(q engine.Query) (engine.Answer, error) {
	if q.Now == 0 {
		q.Now = r.Clock.Now().Cluster
	}
	a, err := r.Engine.Query(q)
	if err != nil {
		return engine.Answer{}, errs.From(err)
	}
	return a, nil
}

// WaitApplied waits until this node has applied an entry.
func (r *Replica) WaitApplied(ctx context.Context, entry uint64) error {
	for {
		changed := r.appliedSignal.next()
		if index, _ := r.Engine.Applied(); index >= entry {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.Of(errs.RequestTimeout).With(ctx.Err())
		case <-r.tasks.Done():
			return errs.Of(errs.Draining)
		}
	}
}

// ReadLocal reads on the node that leads.
func (r *Replica) ReadLocal(ctx context.Context, q *engine.Query) (engine.Answer, error) {
	if r.openTerm.Load() == 0 {
		return engine.Answer{}, errs.Of(errs.NotLeader)
	}
	confirmed := make(chan error, 1)
	r.reads.confirm(func(err error) { confirmed <- err })
	select {
	case err := <-confirmed:
		if err != nil {
			return engine.Answer{}, errs.Of(errs.NotLeader).With(err)
		}
	case <-ctx.Done():
		return engine.Answer{}, errs.Of(errs.NotLeader).With(ctx.Err())
	}
	if q.Wait > 0 && q.Kind == engine.QueryStreamRead && q.Stream != nil {
		return r.readWaiting(ctx, q)
	}
	if q.Kind >= engine.QueryStreamRange { // of streams and keys
		// Another node may have applied more than this one, and told clients that cache: what they read now must hold it.
		if err := r.WaitApplied(ctx, r.Raft.CommitIndex()); err != nil {
			return engine.Answer{}, err
		}
	}
	query := *q
	if query.Now == 0 {
		query.Now = r.Clock.Now().Cluster
	}
	a, err := r.Engine.Query(query)
	if err != nil {
		return engine.Answer{}, errs.From(err)
	}
	return a, nil
}

// readWaiting reads streams on the node that leads, and waits there for something to come: whoever asks from another
// node learns of it with the apply of the leader, and not when its own node has learned of the commit. What it is given
// was committed when it is given, so no further evidence of leading is needed; while the node waits, it may lose the
// lead, and whoever asks goes to the next leader.
func (r *Replica) readWaiting(ctx context.Context, q *engine.Query) (engine.Answer, error) {
	woken := make(chan struct{}, 1)
	ended, end := r.Watches.addChannel(watchKey{WatchLeader, ""}, make(chan struct{}, 1))
	defer end()
	for i := range q.Stream.Streams {
		_, end := r.Watches.addChannel(watchKey{WatchTopic, q.Stream.Streams[i].Key}, woken)
		defer end()
	}
	r.waitingReads.Add(1)
	defer r.waitingReads.Add(-1)
	over := time.NewTimer(q.Wait)
	defer over.Stop()
	for {
		if r.openTerm.Load() == 0 {
			return engine.Answer{}, errs.Of(errs.NotLeader)
		}
		query := *q
		if query.Now == 0 {
			query.Now = r.Clock.Now().Cluster
		}
		a, err := r.Engine.Query(query)
		switch {
		case err == nil && a.Stream.HasEntries():
			return a, nil
		case err != nil && errs.CodeOf(err) != errs.WrongType:
			return engine.Answer{}, errs.From(err)
		}
		select {
		case <-woken:
		case <-ended:
		case <-over.C:
			return engine.Answer{Stream: &engine.StreamAnswer{}}, nil
		case <-ctx.Done():
			return engine.Answer{}, errs.Of(errs.NotLeader).With(ctx.Err())
		case <-r.tasks.Done():
			return engine.Answer{}, errs.Of(errs.NotLeader)
		}
	}
}

// signal is a broadcast that can be waited for again and again.
type signal struct {
	mu sync.Mutex
	ch chan struct{}
}

func (s *signal) init() { s.ch = make(chan struct{}) }

func (s *signal) broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.ch)
	s.ch = make(chan struct{})
}

// next returns what the next broadcast closes.
func (s *signal) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ch
}
