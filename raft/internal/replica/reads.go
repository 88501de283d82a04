package replica

import (
	"cmp"
	"context"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// checkQuorum waits until a majority has responded to requests sent at or after since (decision 13).
func (r *Replica) checkQuorum(ctx context.Context, since time.Time) error {
	term := r.openTerm.Load()
	if term == 0 {
		return hraft.ErrNotLeader
	}
	return r.trans.Load().ConfirmLeadership(ctx, term, since)
}

// StaleQuery reads this node's applied state, which may lag behind acknowledged writes.
func (r *Replica) StaleQuery(q proto.Query) (proto.Answer, error) {
	now := r.Clock.Cluster()
	switch q.Kind {
	case proto.QueryCall, proto.QueryString, proto.QueryKeys, proto.QueryScan, proto.QueryRandomKey:
		now += r.date.uncounted()
	default:
	}
	return r.queryAt(context.Background(), &q, now)
}

// queryAt reads the applied state at a cluster time, unless the query has its own.
func (r *Replica) queryAt(ctx context.Context, q *proto.Query, now int64) (proto.Answer, error) {
	pause.Point("read: query")
	query := *q
	if query.Now == 0 {
		query.Now = now
	}
	a, err := r.Engine.QueryContext(ctx, query)
	if err != nil {
		return proto.Answer{}, integrity.ReadError(err)
	}
	return a, nil
}

// WaitApplied waits until this node has applied an entry.
func (r *Replica) WaitApplied(ctx context.Context, entry uint64) error {
	if r.appliedIndex.Load() >= entry {
		return nil
	}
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

// whenCurrent calls f once this node has applied all that is committed now. A follower may have
// shown that to its clients already (R16).
func (r *Replica) whenCurrent(f func(*command.Op), o *command.Op) {
	index := r.Raft.CommitIndex()
	if r.appliedIndex.Load() >= index || r.openTerm.Load() == 0 {
		f(o)
		return
	}
	started := r.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), readTimeout)
		defer cancel()
		if r.WaitApplied(ctx, index) == nil {
			f(o)
		} else {
			o.EndAgain(false)
		}
	})
	if !started {
		o.EndAgain(false)
	}
}

// awaitReadIndex confirms that this node leads, and waits until it has applied its commit index.
func (r *Replica) awaitReadIndex(ctx context.Context) error {
	term := r.openTerm.Load()
	if term == 0 {
		return errs.Of(errs.NotLeader)
	}
	if err := r.reads.await(ctx, term); err != nil {
		return errs.Of(errs.NotLeader).With(err)
	}
	if r.cfg.Test.NoCommitWait {
		return nil
	}
	// A follower may have applied further, and answered a read or invalidated a client's cache.
	return r.WaitApplied(ctx, r.Raft.CommitIndex())
}

// ReadLocal performs a linearizable read. This node must be the leader.
func (r *Replica) ReadLocal(ctx context.Context, q *proto.Query) (proto.Answer, error) {
	if err := r.awaitReadIndex(ctx); err != nil {
		return proto.Answer{}, err
	}
	if q.Wait > 0 && q.Kind == proto.QueryStreamRead && q.Stream != nil {
		return r.readWaiting(ctx, q)
	}
	now := cmp.Or(q.Now, r.Clock.Cluster())
	a, err := r.queryAt(ctx, q, now)
	if a.Lapsed == 0 {
		return a, err
	}
	// An entry that was stamped before the expiry may still extend the key's life.
	if now > r.Engine.Stamp().Cluster && !r.Service.AwaitStamped(ctx) {
		return proto.Answer{}, errs.Of(errs.NotLeader)
	}
	return r.queryAt(ctx, q, now)
}

// readWaiting runs a blocking stream read on the leader, so that a remote client gets new entries when the leader applies them, before
// its own node learns of the commit. Those entries are committed, so no further quorum check is needed. If this node loses leadership
// meanwhile, the caller retries on the next leader.
func (r *Replica) readWaiting(ctx context.Context, q *proto.Query) (proto.Answer, error) {
	if err := budget.FitNames(len(q.Stream.Streams)); err != nil {
		return proto.Answer{}, err
	}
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
			return proto.Answer{}, errs.Of(errs.NotLeader)
		}
		a, err := r.queryAt(ctx, q, r.Clock.Cluster())
		switch {
		case err == nil && a.Stream.HasEntries():
			return a, nil
		case err != nil && errs.CodeOf(err) != errs.WrongType:
			return proto.Answer{}, err
		}
		select {
		case <-woken:
		case <-ended:
		case <-over.C:
			return proto.Answer{Stream: &proto.StreamAnswer{}}, nil
		case <-ctx.Done():
			return proto.Answer{}, errs.Of(errs.NotLeader).With(ctx.Err())
		case <-r.tasks.Done():
			return proto.Answer{}, errs.Of(errs.NotLeader)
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
