package held

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/glob"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
)

// Parameter is the setting's name in CONFIG, and the key of its document.
const Parameter = "at-least-once-pops"

const table = "valkey-config"

// Patterns is one value of the setting. A glob adds keys to the queues of the job frameworks, and one that begins with
// "!" excludes keys from both.
type Patterns struct {
	globs []string
	// revision is 0 if the cluster has never had a value.
	revision uint64
	// Replaced is closed when the next value is in force.
	Replaced chan struct{}
}

// String returns the value as CONFIG shows it.
func (p *Patterns) String() string { return strings.Join(p.globs, " ") }

// covers reports whether the pops of a key are held. queue says that a framework's worker pops it.
func (p *Patterns) covers(key []byte, queue bool) bool {
	covered := queue
	for _, g := range p.globs {
		if excluded, excludes := strings.CutPrefix(g, "!"); !excludes {
			covered = covered || glob.Match(g, argv.View(key))
		} else if glob.Match(excluded, argv.View(key)) {
			return false
		}
	}
	return covered
}

// Select returns a byte for each key of a pop, as kv.HoldPop takes them. It returns nil if no key is covered, and for
// other commands. row may be nil.
func (p *Patterns) Select(row *kv.Command, args [][]byte) (keys []byte) {
	if row == nil || !row.Pops() {
		return nil
	}
	celery := row.Name == "brpop" && isCelery(args[1:len(args)-1])
	worker := celery || fetches(row.Name, args)
	if !worker && len(p.globs) == 0 {
		return nil
	}
	row.EachKey(args, func(i int, _ string) {
		var held byte
		if p.covers(args[i], worker && !(celery && takesReplies(args[i]))) {
			held = 1
		}
		keys = append(keys, held)
	})
	if !slices.Contains(keys, 1) {
		return nil
	}
	return keys
}

// Setting is a node's copy of the replicated patterns.
type Setting struct {
	backend Backend
	mu      sync.Mutex
	current atomic.Pointer[Patterns]
}

// Current returns the value in force.
func (s *Setting) Current() *Patterns { return s.current.Load() }

// Set replicates patterns that are separated by white space. The caller then has the other nodes Reload.
func (s *Setting) Set(ctx context.Context, value []byte) error {
	if len(value) > limits.DocumentBytesMax {
		return errs.New(errs.MessageTooLarge, "%s may have at most %d KiB", Parameter, limits.DocumentBytesMax>>10)
	}
	if err := documents.Write(ctx, s.backend, table, Parameter, value); err != nil {
		return err
	}
	s.Reload(ctx)
	return nil
}

// Reload reads the leader's value, and reports whether it could. If not, the value arrives with the log.
func (s *Setting) Reload(ctx context.Context) bool {
	return s.load(documents.Linearizable(ctx, s.backend))
}

func (s *Setting) load(query documents.Query) bool {
	stored, err := documents.Read(query, table, Parameter)
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.Current(); len(stored) > 0 && stored[0].Revision > old.revision {
		s.current.Store(&Patterns{globs: strings.Fields(string(stored[0].Value)), revision: stored[0].Revision, Replaced: make(chan struct{})})
		close(old.Replaced)
	}
	return err == nil
}

// follow loads the replica's value, and keeps the copy current until ctx ends.
func (s *Setting) follow(ctx context.Context, wg *sync.WaitGroup) {
	changed, end := s.backend.Watch(raft.WatchDocuments, table)
	s.load(s.backend.StaleQuery)
	wg.Go(func() {
		defer end()
		for awaitSignal(ctx, changed) {
			s.load(s.backend.StaleQuery)
		}
	})
	wg.Go(func() { // a node serves clients while its replica catches up
		for again := true; again; {
			again = !s.Reload(ctx) && syncutil.Sleep(ctx, retryDelay)
		}
	})
}

func awaitSignal(ctx context.Context, signal <-chan struct{}) bool {
	select {
	case <-signal:
		return true
	case <-ctx.Done():
		return false
	}
}
