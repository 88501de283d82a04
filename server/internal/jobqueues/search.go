package jobqueues

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/hostclock"
)

const (
	// queuesMax bounds the queues that are shown, and the roots that are remembered.
	queuesMax = 20_000
	// nameBytesMax bounds a queue's name and a root.
	nameBytesMax = 1 << 10

	// keysPerStep is the number of keys that a search examines per hold of the engine's lock.
	keysPerStep = 256
	// A search runs without a pause for searchSprint. After that it pauses for searchPauseFactor times as long as it works.
	searchSprint      = 500 * time.Millisecond
	searchPauseFactor = 9
	// Between two searches lie searchRestFactor times the work of the first, within these bounds. A scrape ignores the upper one while no site
	// is known, so that a cluster without job queues pays little for being monitored.
	searchRestFactor             = 100
	searchRestMin, searchRestMax = time.Second, 10 * time.Minute
)

// A site is a root at which a framework was recognised.
type site struct {
	framework *framework
	db        uint8
	root      string
}

// search finds the sites. Keys are stored in the order of their hashes, so it has to examine them all. It runs only when asked to.
type search struct {
	*Options
	ctx     context.Context // ends at Close
	running sync.WaitGroup

	mu    sync.Mutex
	sites map[site]bool
	// sprinted is closed when the search in progress ends or begins to pause. It is nil between searches.
	sprinted chan struct{}
	// ended is when the last search ended, and rest the time until the next, without its upper bound.
	ended time.Time
	rest  time.Duration
	// complete is set if a recent search has examined all keys and had room for all sites.
	complete bool
}

// A requester is who asks for the queues.
type requester uint8

const (
	byClient requester = iota
	byScrape
)

// refresh starts a search if one is due, and waits for it as long as it does not pause.
func (s *search) refresh(ctx context.Context, by requester) {
	s.mu.Lock()
	rested := time.Since(s.ended)
	if overdue := rested - min(s.rest, searchRestMax); s.sprinted == nil && overdue >= 0 && s.ctx.Err() == nil {
		s.complete = s.complete && overdue < searchRestMax
		if by == byClient || len(s.sites) > 0 || rested >= s.rest {
			s.sprinted = make(chan struct{})
			sprinted := s.sprinted
			s.running.Go(func() { s.run(sync.OnceFunc(func() { close(sprinted) })) })
		}
	}
	sprinted := s.sprinted
	s.mu.Unlock()
	if sprinted != nil {
		select {
		case <-sprinted:
		case <-ctx.Done():
		}
	}
}

func (s *search) run(endSprint func()) {
	defer endSprint()
	var work, unpaid time.Duration
	last := time.Now()
	complete := s.scan(func() bool {
		step := time.Since(last)
		work += step
		if work > searchSprint {
			endSprint()
			unpaid += step
			if unpaid > time.Millisecond { // a shorter sleep would be inexact
				syncutil.Sleep(s.ctx, searchPauseFactor*unpaid)
				unpaid = 0
			}
		}
		last = time.Now()
		return s.ctx.Err() == nil
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.complete, s.sprinted = complete && len(s.sites) < queuesMax, nil
	s.ended, s.rest = time.Now(), max(searchRestFactor*work, searchRestMin)
}

// scan examines all keys, and calls proceed after each step. It reports whether it has reached the end.
func (s *search) scan(proceed func() bool) bool {
	for db := range uint8(kv.Databases) {
		for cursor := uint64(0); ; {
			page, err := query.With(s.Node.StaleQuery, query.Scan{DB: db, Cursor: cursor, Count: keysPerStep})
			if err != nil {
				return false
			}
			for _, key := range page.Keys {
				for _, f := range frameworks {
					if root, ok := f.rootOfKey(key.Name, key.Type); ok {
						s.try(site{f, db, root})
					}
				}
			}
			if !proceed() {
				return false
			}
			cursor = page.Next
			if cursor == 0 {
				break
			}
		}
	}
	return true
}

// guess tries the roots that a function returns for each framework, in all databases. It reports whether it has found a new site.
func (s *search) guess(roots func(*framework) []string) (found bool) {
	for db := range uint8(kv.Databases) {
		if n, err := query.With(s.Node.StaleQuery, query.DBSize{DB: db}); err != nil || n == 0 {
			continue
		}
		for _, f := range frameworks {
			for _, root := range roots(f) {
				found = s.try(site{f, db, root}) || found
			}
		}
	}
	return found
}

// try adds a site if it is new and has queues, so that keys that merely have similar names take no room.
func (s *search) try(at site) (added bool) {
	s.mu.Lock()
	skip := s.sites[at] || len(s.sites) >= queuesMax || len(at.root) > nameBytesMax
	s.mu.Unlock()
	if skip || len(at.framework.read(&keys{Options: s.Options, db: at.db, now: hostclock.Wall()}, at.root)) == 0 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sites[at] = true
	return true
}

func (s *search) forget(at site) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sites, at)
}

func (s *search) found() (sites []site, complete bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.sites)), s.complete
}
