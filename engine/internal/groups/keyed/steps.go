package keyed

import (
	"errors"
	"time"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/spill"
)

// A step ends after stepVisits accesses to pages, or stepReads reads of the spill file. It first finishes its current key.
const (
	stepVisits = 8192
	stepReads  = 4
	// stepEvents bounds the lease ends and expiries that a query folds in one step.
	stepEvents = 4096
)

// A budget bounds work on which no applied result depends. A nil budget has no bound.
type budget struct {
	index *Index
	until spill.Work
}

func (x *Index) oneStep() budget {
	return x.budgetOf(spill.Work{Visits: stepVisits, Reads: stepReads, Waited: time.Second})
}

func (x *Index) budgetOf(most spill.Work) budget {
	w := x.work()
	return budget{x, spill.Work{Visits: w.Visits + most.Visits, Reads: w.Reads + most.Reads, Waited: w.Waited + most.Waited}}
}

// work counts what a budget bounds. A message that is read from the log counts as a visit.
func (x *Index) work() spill.Work {
	w := x.gs.Store.Spill.Work()
	w.Visits += x.scanned
	return w
}

// spend counts one unit of work, and reports whether the step may continue.
func (b *budget) spend() bool {
	if b == nil {
		return true
	}
	b.until.Visits--
	w := b.index.work()
	return w.Visits < b.until.Visits && w.Reads < b.until.Reads && w.Waited < b.until.Waited
}

// Pause releases the write lock between two steps of a query, and takes it again. An error ends the query.
type Pause func() error

// ErrReplaced means that the group has dropped its index during a Pause, so the query must start again.
var ErrReplaced = errors.New("the group's index was replaced")

// A reader runs a query in steps. Each step begins with an index that is up to date.
type reader struct {
	*Index
	pause  Pause
	budget budget
	steps  int
	now    int64
	err    error
}

func newReader(gs *group.Set, g *group.Group, now int64, pause Pause) *reader {
	r := &reader{Index: attach(gs, g), pause: pause, now: now}
	if !r.beginStep() {
		r.nextStep()
	}
	return r
}

// beginStep reports whether one step was enough to update the index.
func (r *reader) beginStep() bool {
	stamp := r.gs.Store.Stamp.Cluster
	r.budget, r.now = r.oneStep(), max(r.now, stamp)
	return r.g.Unacked.Fold(stamp, stepEvents) < stepEvents && r.update(&r.budget)
}

func (r *reader) nextStep() {
	r.steps++
	for ready := false; !ready; {
		r.err = r.pause()
		if r.err == nil && r.g.Keys.Index() != r.Index {
			r.err = ErrReplaced
		}
		ready = r.err != nil || r.beginStep()
	}
}

// proceed begins the next step if this one is used up, and reports whether the query goes on. It invalidates every *keyQueue and *Lease.
func (r *reader) proceed() bool {
	if r.err == nil && !r.budget.spend() {
		r.nextStep()
	}
	return r.err == nil
}

// rankAfter is Index.rankAfter in steps.
func (r *reader) rankAfter(previous rankID) (rankID, bool) {
	for r.proceed() {
		if next, ok, final := r.tryRankAfter(previous); final {
			return next, ok
		}
	}
	return rankID{}, false
}
