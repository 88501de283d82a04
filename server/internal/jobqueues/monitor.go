package jobqueues

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"sync"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/hostclock"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

const (
	// A count is reused for countRestFactor times as long as it took, and at least for countRestMin.
	countRestFactor = 20
	countRestMin    = time.Second
	// When the next has run for countPatience, requests get the last, unless that was due countOverdueMax ago.
	countPatience   = 500 * time.Millisecond
	countOverdueMax = time.Minute
)

// Options configure a Monitor. Node is required.
type Options struct {
	Node *raft.Node
	// OnUpstream, if set, reports whether clients find a key on another server.
	OnUpstream func(db int, key string) bool
}

// A Monitor counts the jobs in a node's own replica. It does nothing until it is asked, and all who ask share its work.
type Monitor struct {
	search search
	stop   context.CancelFunc
	// stepping has an element for each step of a search for jobs that is running.
	stepping chan struct{}

	mu   sync.Mutex
	last *queueCounts
	due  time.Time
	// counted is closed at the end of the count in progress, which started at began. It is nil if there is none.
	counted  chan struct{}
	began    time.Time
	counting sync.WaitGroup

	// firstSeen has the time of the first count that saw each undated job. Only the count in progress uses it.
	firstSeen map[sighting]time.Time
	// histories, likewise, has the keys.histories of the last count.
	histories [kv.Databases]map[string]listHistory
}

type sighting struct {
	db          uint8
	fingerprint uint64
}

// queueCounts is the result of counting all known queues once. It is immutable.
type queueCounts struct {
	at time.Time
	// queues are in the order of byUrgency.
	queues []wire.JobQueue
	// places has the queues by their displayed names, also the unlisted ones.
	places map[string][]place
	// partial is set if there may be more queues.
	partial bool
}

// A place is a queue at its site.
type place struct {
	site
	name string
}

// New returns a Monitor. Close it before the node.
func New(o Options) *Monitor {
	ctx, stop := context.WithCancel(context.Background())
	return &Monitor{search: search{Options: &o, ctx: ctx, sites: map[site]bool{}}, stop: stop, stepping: make(chan struct{}, stepsAtOnceMax)}
}

// Close ends the work in progress.
func (m *Monitor) Close() {
	m.mu.Lock()
	m.search.mu.Lock()
	m.stop()
	m.search.mu.Unlock()
	m.mu.Unlock()
	m.search.running.Wait()
	m.counting.Wait()
}

// current returns a recent count. It looks up the named queues directly, in case the search has not found them yet.
func (m *Monitor) current(ctx context.Context, by requester, names []string) (*queueCounts, error) {
	m.search.refresh(ctx, by)
	if len(names) > 0 && m.search.guess(func(f *framework) (roots []string) {
		for _, name := range names {
			if root, ok := f.rootOfQueue(name); ok {
				roots = append(roots, root)
			}
		}
		return roots
	}) {
		if err := m.expire(ctx); err != nil {
			return nil, err
		}
	}
	counted, impatient := m.recount()
	if err := await(ctx, counted, impatient); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.search.ctx.Err() != nil {
		return nil, errs.Of(errs.Draining)
	}
	return m.last, nil
}

// expire makes the last count unusable, after waiting for one in progress.
func (m *Monitor) expire(ctx context.Context) error {
	m.mu.Lock()
	counted := m.counted
	m.mu.Unlock()
	err := await(ctx, counted, nil)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.due = time.Time{}
	return err
}

// recount starts a count if one is due. counted is nil if none is in progress, and impatient if the last one cannot stand in for it.
func (m *Monitor) recount() (counted <-chan struct{}, impatient <-chan time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	overdue := time.Since(m.due)
	if m.counted == nil && overdue >= 0 && m.search.ctx.Err() == nil {
		m.counted, m.began = make(chan struct{}), time.Now()
		m.counting.Go(func() {
			m.search.guess(func(f *framework) []string { return f.defaults })
			c := m.count(hostclock.Wall())
			m.mu.Lock()
			defer m.mu.Unlock()
			close(m.counted)
			m.last, m.counted, m.due = c, nil, time.Now().Add(max(countRestFactor*time.Since(m.began), countRestMin))
		})
	}
	if m.counted != nil && overdue < countOverdueMax {
		impatient = time.After(time.Until(m.began.Add(countPatience)))
	}
	return m.counted, impatient
}

func await(ctx context.Context, counted <-chan struct{}, impatient <-chan time.Time) error {
	if counted != nil {
		select {
		case <-counted:
		case <-impatient:
		case <-ctx.Done():
			return errs.Of(errs.RequestTimeout).With(ctx.Err())
		}
	}
	return nil
}

// count reads the queues at all sites.
func (m *Monitor) count(now time.Time) *queueCounts {
	sites, complete := m.search.found()
	c := &queueCounts{at: now, partial: !complete, places: map[string][]place{}}
	var databases [kv.Databases]keys
	for db := range databases {
		databases[db] = keys{Options: m.search.Options, db: uint8(db), now: now,
			histories: map[string]listHistory{}, lastHistories: m.histories[db]}
		m.histories[db] = databases[db].histories
	}
	// A Celery queue is at the site of each exchange that it is bound to. The order decides which of them is shown, and what is left out.
	slices.SortFunc(sites, func(a, b site) int { return cmp.Or(cmp.Compare(a.db, b.db), cmp.Compare(a.root, b.root)) })
	listed, firstSeen := map[site]bool{}, map[sighting]time.Time{}
	for _, at := range sites {
		if len(c.queues) == queuesMax || m.search.ctx.Err() != nil {
			c.partial = true
			break
		}
		queues := at.framework.read(&databases[at.db], at.root)
		if len(queues) == 0 {
			m.search.forget(at)
		}
		c.partial = c.partial || databases[at.db].tooMany
		for _, q := range queues {
			id := site{at.framework, at.db, displayName(q.name)}
			if listed[id] {
				continue
			}
			if len(c.queues) == queuesMax || len(q.name) > nameBytesMax {
				c.partial = true
				continue
			}
			listed[id] = true
			c.places[id.root] = append(c.places[id.root], place{at, q.name})
			if q.unlisted {
				continue
			}
			for _, fingerprint := range q.undated {
				seen := sighting{at.db, fingerprint}
				firstSeen[seen] = cmp.Or(m.firstSeen[seen], now)
				if firstSeen[seen].Before(now) {
					q.note(job{since: firstSeen[seen]})
				}
			}
			c.queues = append(c.queues, q.describe(id, now))
		}
	}
	m.firstSeen = firstSeen
	slices.SortFunc(c.queues, byUrgency)
	return c
}

// displayName quotes a name that JSON and Prometheus cannot carry.
func displayName(name string) string {
	if utf8.ValidString(name) {
		return name
	}
	return strconv.Quote(name)
}

func (q *queue) describe(id site, now time.Time) wire.JobQueue {
	out := wire.JobQueue{Framework: id.framework.name, DB: int(id.db), Name: id.root, Paused: q.paused,
		Waiting: q.waiting, Running: q.running, Delayed: q.delayed, Overdue: q.overdue, Failed: q.failed,
		Obstacle: q.obstacle, FailedRecently: q.failedRecently, DueAfterTimeout: q.dueAfterTimeout}
	switch {
	case !q.since.IsZero():
		out.OldestSeconds, out.OldestIsMinimum = new(float64(max(now.Sub(q.since).Milliseconds(), 0))/1000), q.inexact
	case q.waiting != nil && *q.waiting == 0:
		out.OldestSeconds = new(0.0)
	}
	return out
}

// byUrgency puts the queues first whose jobs have waited longest without a pause, and then the fullest.
func byUrgency(a, b wire.JobQueue) int {
	return cmp.Or(cmp.Compare(unpausedAge(&b), unpausedAge(&a)), cmp.Compare(orZero(b.Waiting), orZero(a.Waiting)), cmp.Compare(orZero(b.Failed), orZero(a.Failed)),
		cmp.Compare(a.Name, b.Name), cmp.Compare(a.DB, b.DB), cmp.Compare(a.Framework, b.Framework))
}

func orZero(n count) int64 {
	if n == nil {
		return 0
	}
	return *n
}

// unpausedAge is the age in seconds of the oldest waiting job, or 0 if it is unknown or the queue is paused.
func unpausedAge(q *wire.JobQueue) float64 {
	if q.Paused || q.OldestSeconds == nil {
		return 0
	}
	return *q.OldestSeconds
}
