package replica

import (
	"context"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/readcheck"
	"tercet.dev/tercet/raft/internal/tasks"
)

// readTimeout limits one quorum check for reads. A leader without a majority loses its lease well before that.
const readTimeout = 2 * time.Second

// QuorumCheck is the ReadIndex quorum check. It waits until a majority of the voters has responded, in this leader's term, to requests
// sent at or after since.
type QuorumCheck func(ctx context.Context, since time.Time) error

// readRounds makes reads linearizable (R7, decision 13): a read waits until a majority has responded, in this term, to a request sent after
// the read arrived. Reads that arrive while one such quorum check runs share the next one.
type readRounds struct {
	check QuorumCheck
	now   func() time.Time

	wake chan struct{}

	mu      sync.Mutex
	ctx     context.Context // cancelled when run returns
	closed  bool
	waiting []func(error)
}

func newReadRounds(now func() time.Time, wait QuorumCheck) *readRounds {
	return &readRounds{now: now, check: wait, wake: make(chan struct{}, 1)}
}

// confirm calls done once a majority has confirmed that this node was still the leader after the call, or with the error that
// prevented it. done must not block.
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
		tasks.Signal(r.wake)
	}
}

// run performs quorum checks for the waiting reads until stop is closed.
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
		err = r.check(ctx, r.now())
		cancel()
	}
	for _, done := range waiting {
		done(err)
	}
}

// checkQuorum waits until a majority has responded to requests sent at or after since (decision 13).
func (r *Replica) checkQuorum(ctx context.Context, since time.Time) error {
	term := r.openTerm.Load()
	if term == 0 {
		return hraft.ErrNotLeader
	}
	// VerifyLeader only triggers immediate heartbeats. Its result is not used, because it also counts responses to earlier requests.
	r.Raft.VerifyLeader()
	return r.trans.Load().Watermark().WaitConfirmed(ctx, term, since)
}

// StaleQuery reads this node's applied state, which may lag behind acknowledged writes.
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

// confirmLeadership waits for a quorum check, unless ctx carries one of the current term that the read may share.
func (r *Replica) confirmLeadership(ctx context.Context) error {
	term, shared := r.openTerm.Load(), readcheck.From(ctx)
	switch {
	case term == 0:
		return errs.Of(errs.NotLeader)
	case shared.Covers(term):
		return nil
	}
	confirmed := make(chan error, 1)
	r.reads.confirm(func(err error) { confirmed <- err })
	select {
	case err := <-confirmed:
		if err != nil {
			return errs.Of(errs.NotLeader).With(err)
		}
	case <-ctx.Done():
		return errs.Of(errs.NotLeader).With(ctx.Err())
	}
	shared.Record(term)
	return nil
}

// ReadLocal performs a linearizable read. This node must be the leader.
func (r *Replica) ReadLocal(ctx context.Context, q *engine.Query) (engine.Answer, error) {
	if err := r.confirmLeadership(ctx); err != nil {
		return engine.Answer{}, err
	}
	if q.Wait > 0 && q.Kind == engine.QueryStreamRead && q.Stream != nil {
		return r.readWaiting(ctx, q)
	}
	if q.Kind >= engine.QueryStreamRange { // queries of streams and keys
		// Wait until this leader has applied everything committed. A follower may have applied further and told its clients to invalidate
		// their caches, and their next read must see that change.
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

// readWaiting runs a blocking stream read on the leader, so that a remote client gets new entries when the leader applies them, before
// its own node learns of the commit. Those entries are committed, so no further quorum check is needed. If this node loses leadership
// meanwhile, the caller retries on the next leader.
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

// signal is a reusable broadcast notification.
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

// next returns a channel that the next broadcast closes.
func (s *signal) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ch
}
