// Package repair schedules a node's scrubs, and repairs damaged payloads from the other nodes. See DESIGN.md.
package repair

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/repairlog"
)

// Node is what a Service needs from its node.
type Node interface {
	// Members returns the names of the other members, and Ask sends one a request.
	Members() []string
	Ask(ctx context.Context, member, subject string, question []byte) ([]byte, error)
	// Complete reports whether the cluster has a member for each intended zone.
	Complete() bool
	Leads() bool
	// Propose replicates a command, waits until this node has applied it, and returns the count in its result.
	Propose(ctx context.Context, command []byte) (count int, err error)
	// ScrubLog checks the write-ahead log, and DiscardLog frees all of its present segments after a checkpoint.
	ScrubLog(pace integrity.Pace) error
	DiscardLog(ctx context.Context) error
	// ScrubFiles checks the small files of the data directory and returns the damaged ones. With repair, it rewrites them.
	ScrubFiles(repair bool) (damaged []string, err error)
	// StoredBytes returns the size of the store and the log.
	StoredBytes() int64
	// Rebuild stops the node to repair damage to its store or log. If that would cost the quorum, or
	// the repair could not finish, it returns the obstacle instead.
	Rebuild(ctx context.Context, damage error) error
	// InSyncEpoch returns a number that changes with the in-sync set.
	InSyncEpoch() uint64
	// CompareState compares the replicas' state hashes, and describes the known divergences.
	CompareState(ctx context.Context) []string
	// Retire stops the node for good, unless the cluster needs it for a quorum.
	Retire(reason string)
}

// Options configures a Service.
type Options struct {
	Node Node
	// Name is the node's name.
	Name    string
	Journal *repairlog.Journal
	Logger  hclog.Logger
	// Repair enables repairs. Without it, damage is only reported.
	Repair bool
	// Yield, if set, is called between the reads of a scrub or a backup's check, and may delay them.
	Yield func(context.Context)
}

// Service is a node's scrubber and repairer. It implements integrity.Peers.
type Service struct {
	Options
	store integrity.Store
	// ctx is set by Start, and ends when the node stops.
	ctx context.Context
	// started is closed by Start, at startedAt.
	started   chan struct{}
	startedAt time.Time
	// damaged and requested wake the repairer and the scrubber.
	damaged, requested chan struct{}
	// rebuildDue is signalled when a damaged store waits for its rebuild.
	rebuildDue chan struct{}

	// repairing is held during a round of repairs.
	repairing sync.Mutex

	mu sync.Mutex
	// pass is the current pass; it is zero between passes. cancelPass interrupts it.
	pass       repairlog.Scrub
	cancelPass context.CancelFunc
	// silentUntil holds the time before which a member that timed out is not asked again.
	silentUntil map[string]time.Time
	// scrubbed counts the bytes of all passes since the start.
	scrubbed int64
}

// New returns a Service that cannot fetch payloads until Start.
func New(o Options) *Service {
	return &Service{Options: o, started: make(chan struct{}), damaged: make(chan struct{}, 1), requested: make(chan struct{}, 1),
		rebuildDue: make(chan struct{}, 1), silentUntil: make(map[string]time.Time)}
}

// Start lets the service fetch payloads and serve requests, until stop is closed. It must precede Raft's start, because Apply may fetch.
func (s *Service) Start(store integrity.Store, stop <-chan struct{}, spawn func(func()) bool) {
	ctx, cancel := context.WithCancel(context.Background())
	s.store, s.ctx, s.startedAt = store, ctx, time.Now()
	close(s.started)
	if !spawn(func() { <-stop; cancel() }) {
		cancel()
	}
}

// Run spawns the scrubber and the repairer, which need Raft.
func (s *Service) Run(spawn func(func()) bool) {
	spawn(s.runScrubs)
	if s.Repair {
		spawn(s.runRepairs)
		spawn(s.runRebuilds)
	}
}

func (s *Service) running() bool {
	select {
	case <-s.started:
		return s.ctx.Err() == nil
	default:
		return false
	}
}

// Damaged implements integrity.Peers.
func (s *Service) Damaged() { syncutil.Signal(s.damaged) }

// ServeStatus answers a request with the subject repairlog.Subject.
func (s *Service) ServeStatus(question []byte) ([]byte, error) {
	if !s.running() {
		return nil, errNotRunning
	}
	status := repairlog.Status{Now: time.Now().UTC(), Enabled: s.Repair, StoredBytes: s.Node.StoredBytes()}
	s.mu.Lock()
	if string(question) == repairlog.Start {
		syncutil.Signal(s.requested)
		if s.cancelPass != nil {
			s.cancelPass() // it may be past the damage that the operator suspects
		}
	}
	status.Record = s.Journal.Record()
	if !s.pass.Started.IsZero() {
		status.Current = s.pass
	}
	s.mu.Unlock()
	status.Current.Cursor = nil
	for _, p := range s.store.DamagedPacks() {
		status.Damaged = append(status.Damaged, p.File+": "+p.Detail)
	}
	return json.Marshal(status)
}

// record logs a repair, adds it to the journal, and counts n items in the current pass.
func (s *Service) record(r repairlog.Repair, n int) {
	s.count(func(pass *repairlog.Scrub) {
		if r.Kind == repairlog.Lost {
			pass.Lost, pass.Problem = pass.Lost+n, r.Detail[:min(len(r.Detail), problemMax)]
		} else {
			pass.Repaired += n
		}
	})
	if r.Kind != repairlog.Lost {
		s.Logger.Warn("repaired damaged data", "kind", r.Kind, "file", r.File, "source", r.Source, "detail", r.Detail)
	}
	s.saved(s.Journal.Add(r))
	if err := repairlog.CheckDisk(s.Journal.Record().Repairs, time.Now()); err != nil && len(s.store.DamagedPacks()) == 0 {
		s.Node.Retire(err.Error())
	}
}

// problemMax limits Scrub.Problem, in bytes.
const problemMax = 500

// count changes the current pass, if there is one.
func (s *Service) count(change func(pass *repairlog.Scrub)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.pass.Started.IsZero() {
		change(&s.pass)
	}
}

// saved reports a failure to write the journal, which nothing depends on.
func (s *Service) saved(err error) {
	if err != nil {
		s.Logger.Warn("cannot save the record of scrubs and repairs", "error", err)
	}
}
