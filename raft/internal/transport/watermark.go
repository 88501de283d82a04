package transport

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/recent"
)

// ErrTermPassed says that a newer term has begun, or leadership was lost, while something waited.
var ErrTermPassed = errors.New("transport: the term has passed")

// Advance is a snapshot of the leader's replication state: how much of this term's log is on disk, and when the leadership was last
// confirmed.
type Advance struct {
	// Term is the term to which the other fields apply.
	Term uint64
	// Set is the version of the in-sync set from which Required was computed; each call of SetRequired starts a new version. Ignore
	// Required if Set is out of date.
	Set uint64
	// Required is the highest log index that every node of the in-sync set has on disk.
	Required uint64
	// All is the highest log index that every voter has on disk.
	All uint64
	// Confirmed is the latest time t such that a majority responded, in this term, to requests sent at t or later. It is not maintained
	// with a single voter; see Watermark.Confirmed.
	Confirmed time.Time
}

// Progress is one node's replication state in this term.
type Progress struct {
	// ID is the node.
	ID hraft.ServerID
	// Match is the index up to which the node's disk holds this term's log, 0 while nothing is known.
	Match uint64
	// MatchAt is when Match last rose, zero if it has not in this term.
	MatchAt time.Time
	// Behind is the time since which the node has lacked entries that are on the leader's disk, or zero if it is caught up.
	Behind time.Time
	// Answered is when the node last responded in this term, successfully or not.
	Answered time.Time
	// Exchange is the send time of the newest request that the node has answered in this term.
	Exchange time.Time
}

// Silent returns how long the node has been behind without making progress, or 0 if it is caught up.
func (p Progress) Silent(now time.Time) time.Duration {
	if p.Behind.IsZero() {
		return 0
	}
	since := p.Behind
	if p.MatchAt.After(since) {
		since = p.MatchAt
	}
	return max(now.Sub(since), 0)
}

// Watermark is the leader's table of how much of one shard's log each node has on disk. A follower's row comes from its responses, sent
// after its fsync, and the leader's row from its own durable index. None is derived from Raft's match indexes.
//
// The table belongs to one term. A new term empties it, because a deposed and re-elected leader may hold other
// entries under the same indexes.
type Watermark struct {
	self      hraft.ServerID
	durable   func() uint64 // returns this node's durable index
	onAdvance func(Advance) // Options.OnAdvance; never called with mu held

	mu struct {
		sync.Mutex
		term     uint64
		over     uint64 // this node's leadership has ended for all terms up to this one
		rows     map[hraft.ServerID]*row
		voters   []hraft.ServerID
		required []hraft.ServerID
		set      uint64
		changed  chan struct{} // closed and replaced when the leadership confirmation time, the term or the voters change
	}

	// notifying serialises the calls of onAdvance, so that the reported values never decrease.
	notifying struct {
		sync.Mutex
		last Advance
	}
}

type row struct {
	match    uint64
	matchAt  time.Time
	behind   time.Time
	answered time.Time
	exchange time.Time
	writes   recent.Mean
}

func newWatermark(self hraft.ServerID, durable func() uint64, tell func(Advance)) *Watermark {
	w := &Watermark{self: self, durable: durable, onAdvance: tell}
	w.mu.rows = make(map[hraft.ServerID]*row)
	w.mu.changed = make(chan struct{})
	return w
}

// Lead starts a new term of this node's leadership and empties the table. The transport calls it before sending anything in the term.
// The node also calls it on election, in case there are no followers.
func (w *Watermark) Lead(term uint64) {
	w.mu.Lock()
	if term > w.mu.term {
		w.mu.term = term
		w.mu.rows = make(map[hraft.ServerID]*row)
		now := time.Now()
		for _, id := range w.mu.voters {
			w.row(id).behind = now
		}
		w.wakeLocked()
	}
	w.mu.Unlock()
}

// row returns a node's replication state in this term, creating it if needed. w.mu is held.
func (w *Watermark) row(id hraft.ServerID) *row {
	r := w.mu.rows[id]
	if r == nil {
		r = &row{}
		w.mu.rows[id] = r
	}
	return r
}

// wakeLocked wakes the callers that wait for a majority to confirm the leadership. w.mu is held.
func (w *Watermark) wakeLocked() {
	close(w.mu.changed)
	w.mu.changed = make(chan struct{})
}

// matched notes that a node answered, successfully and in this term, a request that covers the log up to index.
func (w *Watermark) matched(id hraft.ServerID, term, index uint64, now time.Time) {
	if index == 0 {
		return
	}
	w.mu.Lock()
	if term != w.mu.term {
		w.mu.Unlock()
		return
	}
	r := w.row(id)
	if index > r.match {
		r.match, r.matchAt = index, now
	}
	if r.match >= w.durable() {
		r.behind = time.Time{}
	}
	w.mu.Unlock()
	w.notify()
}

// timeWrite records how long a node took to confirm a request that covers the log up to index, if that had new entries.
func (w *Watermark) timeWrite(id hraft.ServerID, term, index uint64, sent, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if r := w.mu.rows[id]; r != nil && term == w.mu.term && index > r.match {
		r.writes.Add(now, now.Sub(sent))
	}
}

// WriteTime returns how long a follower has recently taken to confirm new entries, including the network and its sync.
// It is 0 if the follower has confirmed too few.
func (w *Watermark) WriteTime(id hraft.ServerID) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if r := w.mu.rows[id]; r != nil {
		return r.writes.Get(time.Now())
	}
	return 0
}

// exchanged notes that a node answered, in this term, a request that was sent at the given time.
func (w *Watermark) exchanged(id hraft.ServerID, term uint64, sent, now time.Time) {
	w.mu.Lock()
	if term != w.mu.term {
		w.mu.Unlock()
		return
	}
	r := w.row(id)
	r.answered = now
	rose := sent.After(r.exchange)
	if rose {
		r.exchange = sent
		w.wakeLocked()
	}
	w.mu.Unlock()
	if rose {
		w.notify()
	}
}

// logDurable handles an advance of this node's durable index, and marks the followers that have not reached that index as behind.
func (w *Watermark) logDurable() {
	w.mu.Lock()
	if w.mu.term == 0 {
		w.mu.Unlock()
		return
	}
	own := w.durable()
	now := time.Now()
	for _, id := range w.mu.voters {
		if id == w.self {
			continue
		}
		if r := w.row(id); r.match < own && r.behind.IsZero() {
			r.behind = now
		}
	}
	for id, r := range w.mu.rows {
		if id != w.self && r.match < own && r.behind.IsZero() {
			r.behind = now
		}
	}
	w.mu.Unlock()
	w.notify()
}

// levelLocked computes the log indexes that are on disk on the required nodes and on all voters. w.mu is held.
func (w *Watermark) levelLocked() Advance {
	own := w.durable()
	lowest := func(ids []hraft.ServerID) uint64 {
		if len(ids) == 0 {
			return 0
		}
		low := ^uint64(0)
		for _, id := range ids {
			low = min(low, w.matchLocked(id, own))
		}
		return low
	}
	return Advance{Term: w.mu.term, Set: w.mu.set, Required: lowest(w.mu.required), All: lowest(w.mu.voters),
		Confirmed: w.confirmedLocked()}
}

// matchLocked returns the highest log index that a node is known to have on disk. own is that index for the local node. w.mu is held.
func (w *Watermark) matchLocked(id hraft.ServerID, own uint64) uint64 {
	if id == w.self {
		return own
	}
	if r := w.mu.rows[id]; r != nil {
		return r.match
	}
	return 0
}

// confirmedLocked returns the latest time at which a majority confirmed the leadership. It is zero if there is none, or if this node
// is the only voter. w.mu is held.
func (w *Watermark) confirmedLocked() time.Time {
	need := len(w.mu.voters)/2 + 1
	times := make([]time.Time, 0, 8)
	for _, id := range w.mu.voters {
		if id == w.self {
			need--
			continue
		}
		if r := w.mu.rows[id]; r != nil && !r.exchange.IsZero() {
			times = append(times, r.exchange)
		}
	}
	if need <= 0 || len(times) < need {
		return time.Time{}
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	return times[need-1]
}

// notify calls onAdvance if the durable indexes or the confirmation time have changed since the last call.
func (w *Watermark) notify() {
	if w.onAdvance == nil {
		return
	}
	w.notifying.Lock()
	defer w.notifying.Unlock()
	w.mu.Lock()
	a := w.levelLocked()
	w.mu.Unlock()
	last := w.notifying.last
	if a.Term == last.Term {
		if a.Set == last.Set {
			a.Required = max(a.Required, last.Required)
		}
		a.All = max(a.All, last.All)
		if a.Confirmed.Before(last.Confirmed) {
			a.Confirmed = last.Confirmed
		}
	}
	if a == last {
		return
	}
	w.notifying.last = a
	w.onAdvance(a)
}

// SetConfiguration sets the voters from the latest configuration, committed or not, as Raft does. It does not call OnAdvance.
func (w *Watermark) SetConfiguration(c hraft.Configuration) {
	voters := make([]hraft.ServerID, 0, len(c.Servers))
	keep := make(map[hraft.ServerID]bool, len(c.Servers))
	for _, server := range c.Servers {
		keep[server.ID] = true
		if server.Suffrage == hraft.Voter {
			voters = append(voters, server.ID)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.voters = voters
	maps.DeleteFunc(w.mu.rows, func(id hraft.ServerID, _ *row) bool { return !keep[id] })
	w.wakeLocked()
}

// SetRequired sets the nodes that an acknowledgement waits for: the in-sync set. It returns the durable log indexes for the new set,
// without calling OnAdvance. They may be lower than before, so the caller must replace its copy and ignore later reports for older sets
// (Advance.Set).
func (w *Watermark) SetRequired(ids ...hraft.ServerID) Advance {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.required = slices.Clone(ids)
	w.mu.set++
	return w.levelLocked()
}

// Level returns the log indexes that are on disk on the required nodes and on all voters.
func (w *Watermark) Level() Advance {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.levelLocked()
}

// Term returns the term the table belongs to, 0 before this node first led.
func (w *Watermark) Term() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.term
}

// Match returns the index up to which a node's disk is known to hold the log of the current term.
func (w *Watermark) Match(id hraft.ServerID) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.matchLocked(id, w.durable())
}

// Holders appends the nodes whose disks are known to hold the log up to index, this one included, to dst.
func (w *Watermark) Holders(index uint64, dst []hraft.ServerID) []hraft.ServerID {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.durable() >= index {
		dst = append(dst, w.self)
	}
	for id, r := range w.mu.rows {
		if id != w.self && r.match >= index {
			dst = append(dst, id)
		}
	}
	return dst
}

// Progress returns a node's replication state in the current term. For an unknown node, only ID is set.
func (w *Watermark) Progress(id hraft.ServerID) Progress {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := Progress{ID: id}
	if id == w.self {
		p.Match = w.durable()
		return p
	}
	if r := w.mu.rows[id]; r != nil {
		p.Match, p.MatchAt, p.Behind, p.Answered, p.Exchange = r.match, r.matchAt, r.behind, r.answered, r.exchange
	}
	return p
}

// Confirmed returns the current term and the latest time t such that a majority of the voters responded, in that term, to requests
// sent at t or later. For a single voter, t is now.
//
// If this node still leads in that term, it may answer a read that arrived before t, once it has applied everything that was committed
// at the read's arrival (ReadIndex, decision 13).
func (w *Watermark) Confirmed() (term uint64, at time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.aloneLocked() {
		return w.mu.term, time.Now()
	}
	return w.mu.term, w.confirmedLocked()
}

func (w *Watermark) aloneLocked() bool {
	return len(w.mu.voters) == 1 && w.mu.voters[0] == w.self
}

// awaitConfirmed waits until a majority has responded, in the given term, to requests sent at or after since. It sends
// nothing itself, and returns false when timeout fires. The error is ErrTermPassed or the context's.
func (w *Watermark) awaitConfirmed(ctx context.Context, term uint64, since time.Time, timeout <-chan time.Time) (ended bool, err error) {
	for {
		w.mu.Lock()
		now, alone, at := w.mu.term, w.aloneLocked(), w.confirmedLocked()
		over, changed := w.mu.over, w.mu.changed
		w.mu.Unlock()
		switch {
		case now != term || term <= over:
			return true, ErrTermPassed
		case alone || !at.IsZero() && !at.Before(since):
			return true, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return true, context.Cause(ctx)
		case <-timeout:
			return false, nil
		}
	}
}

// passed marks all terms up to the given one as ended, which fails their awaitConfirmed calls.
func (w *Watermark) passed(term uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if term > w.mu.over {
		w.mu.over = term
		w.wakeLocked()
	}
}
