package access

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
)

const (
	// retryEvery is the pause after a failed read through the leader.
	retryEvery = 100 * time.Millisecond
	// reloadEvery is how often an idle node reads the table, in case its replica lags.
	reloadEvery = 30 * time.Second
)

// Source connects a Table to the cluster and to the port that enforces it.
type Source struct {
	// Name is that of the replicated table.
	Name string
	// Leader reads the table linearizably.
	Leader func(context.Context) (Credentials, error)
	// Replica reads this node's copy.
	Replica func() (Replica, error)
	// Install puts credentials in force. loaded is false until the leader has been read once.
	Install func(c Credentials, loaded bool)
}

// Replica is a node's own copy of a table.
type Replica struct {
	// Applied is the applied index from before the read.
	Applied     uint64
	Credentials Credentials
	// Joining is set until the node votes. Its empty table does not mean that authentication is off.
	Joining bool
}

// replicaRules returns the index 0 if the replica says nothing.
func (s *Source) replicaRules() Rules {
	r, err := s.Replica()
	if err != nil || r.Joining && len(r.Credentials) == 0 {
		return Rules{}
	}
	return Rules{r.Applied, r.Credentials}
}

// A Table holds the latest tokens or users that a node knows, from the leader, its replica or its
// previous run. Any of the three can be ahead of the others.
type Table struct {
	Source
	// turn orders the reads through the leader.
	turn    chan struct{}
	changed chan struct{}

	mu sync.Mutex
	// rules.Credentials is nil while the node knows none.
	rules, replica Rules
	loadedAt       time.Time
}

// NewTable returns a table that knows no rules.
func NewTable(s Source) *Table {
	return &Table{Source: s, turn: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
}

// Rules returns the rules in force, and whether the leader has been read.
func (t *Table) Rules() (_ Rules, loaded bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.rules, !t.loadedAt.IsZero()
}

// Changed is signalled after each call of Install. It has one reader.
func (t *Table) Changed() <-chan struct{} { return t.changed }

// Restore puts the rules of the previous run in force, unless the table knows some.
func (t *Table) Restore(saved Rules) {
	replica := t.replicaRules()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.rules.Credentials == nil {
		t.set(saved.withAll(replica), false)
	}
}

// Reload returns once every change that was committed before the call is in force.
func (t *Table) Reload(ctx context.Context) error {
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		return errs.Of(errs.NoLeader).With(ctx.Err())
	}
	t.mu.Lock()
	index, first := t.replica.Index, t.loadedAt.IsZero()
	if !first { // a forced recovery may have shortened the log since the previous run
		index = max(index, t.rules.Index)
	}
	t.mu.Unlock()
	current, err := t.Leader(ctx)
	if err != nil {
		return err
	}
	for _, c := range current {
		index = max(index, c.Revision)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.loadedAt = time.Now()
	t.set(Rules{index, current}.withChanges(t.replica), first)
	return nil
}

func (t *Table) set(next Rules, force bool) {
	old := t.rules.Credentials
	t.rules = next
	if force || old == nil || !next.Credentials.Equal(old) {
		t.Install(next.Credentials, !t.loadedAt.IsZero())
		syncutil.Signal(t.changed)
	}
}

// Follow keeps the table up to date until ctx ends. applied signals a change of the replica. That is
// enforced even if the leader cannot be read, so that a revoked credential sees no later data.
func (t *Table) Follow(ctx context.Context, applied <-chan struct{}) {
	reload := make(chan struct{}, 1)
	var running sync.WaitGroup
	defer running.Wait()
	again := t.readReplica()
	running.Go(func() { t.followLeader(ctx, reload) })
	for {
		select {
		case <-applied:
			syncutil.Signal(reload)
		case <-again:
		case <-ctx.Done():
			return
		}
		again = t.readReplica()
	}
}

func (t *Table) followLeader(ctx context.Context, reload <-chan struct{}) {
	for ctx.Err() == nil {
		wait := reloadEvery
		attempt, cancel := context.WithTimeout(ctx, loadTimeout)
		if t.Reload(attempt) != nil {
			wait = retryEvery
		}
		cancel()
		select {
		case <-reload:
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}

// readReplica enforces what the replica has. While a lease may be valid it adds no credential, since a
// revoked one would then reach the leader; the result says when to try again.
func (t *Table) readReplica() <-chan time.Time {
	replica := t.replicaRules()
	if replica.Index == 0 {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.replica = replica
	all, leased := t.rules.withAll(replica), MaxAge-time.Since(t.loadedAt)
	if some := t.rules.withChanges(replica); leased > 0 && len(some.Credentials) < len(all.Credentials) {
		t.set(some, false)
		return time.After(leased)
	}
	t.set(all, false)
	return nil
}
