package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/catchup"
	"tercet.dev/tercet/raft/internal/clock"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/internal/tasks"
	"tercet.dev/tercet/raft/internal/transport"
	"tercet.dev/tercet/wal"
)

// Config is what a replica is opened with. All fields but Test are required.
type Config struct {
	// ID and Addr are the node's identity and peer address.
	ID   proto.NodeID
	Addr string
	// Store configures the engine; its Shard is the number of the group.
	Store engine.Options

	// WAL, Mesh and Directory belong to the node and outlive the replica.
	WAL       *wal.WAL
	Mesh      *peer.Mesh
	Directory *directory.Directory

	// ZoneTimeout is how long a zone without progress stays in the in-sync set. RemovesSilent lets one that no node hears leave earlier.
	ZoneTimeout   time.Duration
	RemovesSilent bool
	// SlowMargin is insync.Policy.SlowMargin. Syncs returns the report for this node's status message.
	SlowMargin time.Duration
	Syncs      func() *insync.Syncs
	// QueueBytes limits the leader's queue.
	QueueBytes int64
	// LogEntriesMax limits the entries that the log keeps for other members.
	LogEntriesMax uint64
	// SyncTime is proposal.Env.SyncTime.
	SyncTime func() time.Duration
	// Monotonic and Wall read the machine's clocks. With VirtualClock, a proto.Advance command moves the cluster's wall time ahead of
	// the machine's for good.
	Monotonic, Wall func() time.Time
	VirtualClock    bool

	// OnConfiguration is told the latest configuration whenever it changes, committed or not, from Open on.
	OnConfiguration func(hraft.Configuration)
	// OnApplied runs on the apply goroutine after each batch of entries, from Start on.
	OnApplied func()
	// OnStatus is called when the other nodes should get a status message at once: when the replica stalls or recovers,
	// and when it finds a slow zone.
	OnStatus func()
	// Tick proposes an empty command through the leader, without waiting for it.
	Tick func()
	// FirstLevel returns the feature level that a new cluster starts with.
	FirstLevel func() uint32
	// LevelMin is the feature level to which a leader raises a lower one before it serves.
	LevelMin uint32
	// Bootstrapping reports whether the cluster has no ID yet. An election is then expected, and is not logged as a warning.
	Bootstrapping func() bool
	// VerifyStore checks the tables before a snapshot is sent. With payloads, it checks and repairs
	// those too.
	VerifyStore func(payloads bool) error
	// Ask sends a request to another node.
	Ask func(ctx context.Context, to proto.NodeID, subject string, question []byte) ([]byte, error)
	// AskReadIndex passes a request to the leader's ServeReadIndex.
	AskReadIndex func(ctx context.Context, leader proto.NodeID, request []byte) ([]byte, error)
	// Donors returns the stores that repairs have set aside, whose payloads a snapshot can reuse.
	Donors func() []string
	// Intact reports whether this node has no sign of damage, repair or divergence.
	Intact func() bool
	// Fatal stops the node. It may be called from any goroutine.
	Fatal func(error)
	// Diverged stops the node for good, because the leader lacks entries that it has committed.
	Diverged func(reason error)
	// AskHistory returns the term boundaries of the node at addr, and tells it the committed index
	// that its snapshot must include.
	AskHistory func(addr string, committed uint64) ([]divergence.Point, error)

	Logger  hclog.Logger
	Metrics Metrics
	Test    TestHooks
}

// Metrics are the instruments that a replica updates.
type Metrics struct {
	IsLeader      prometheus.Gauge
	LeaderChanges prometheus.Counter
	Checkpoint    prometheus.Histogram
}

// Replica is one member of a Raft group. Its methods may be called from any goroutine unless they say otherwise.
type Replica struct {
	Engine *engine.Engine
	Log    *Log
	// Raft is nil before Start.
	Raft  *hraft.Raft
	Clock *clock.Clock
	// Service batches and proposes commands while this replica leads.
	Service *proposal.Leader
	Watches Watches
	// History holds the points at which this replica is compared with others.
	History divergence.History

	cfg   Config
	log   hclog.Logger
	tasks *tasks.Group

	trans   atomic.Pointer[transport.Transport]
	notify  chan bool
	started atomic.Bool
	machine *machine
	snaps   *snapshots
	synced  *syncedLog
	meter   logMeter
	reads   *readRounds
	guard   guard
	date    dateReplicator
	early   earlyElection
	silence silence

	watchdog watchdog

	following followerReads

	horizon    horizon
	onMessages atomic.Pointer[func(uint64, []notify.Message)]
	onMissed   atomic.Pointer[func(cause string)]

	boundariesChanged chan struct{}
	// bootstrapped is set if this process wrote the first configuration.
	bootstrapped bool

	// config is the latest Raft configuration, committed or not. inSync (the in-sync set) and zones (the recorded number of required zones)
	// are copies from the applied state.
	config atomic.Pointer[hraft.Configuration]
	inSync atomic.Pointer[proto.InSync]
	zones  atomic.Pointer[zonesDocument]

	// appliedIndex is a lower bound of the engine's applied index, which needs no lock.
	appliedIndex  atomic.Uint64
	appliedSignal signal
	appended      atomic.Uint64
	// discarded is the log index up to which entries are no longer kept for lagging followers, because that part of the log is damaged.
	discarded atomic.Uint64
	// members follows the other members' positions. keepsMore is set while the log is longer than usual for one of them.
	members   catchup.Tracker
	keepsMore atomic.Bool
	// liveBytes is the size of the engine's live data at the last truncation of the log.
	liveBytes atomic.Int64
	// waitingReads counts the blocking stream reads that are waiting on this node.
	waitingReads atomic.Int64
	warnRetain   rate.Sometimes

	// serviceMu serialises the transitions between serving and not serving as leader.
	serviceMu sync.Mutex
	// leadAt is when this replica last began to start serving as leader.
	leadAt time.Time
	// opensIn is the term in which this replica was elected but is not serving as leader yet, or 0. It starts serving once an entry of that
	// term is applied.
	opensIn  atomic.Uint64
	openTerm atomic.Uint64
	stalled  atomic.Bool
	// Rival is the error of every publish while this node is a cluster of one, and a listed peer is in another.
	Rival atomic.Pointer[errs.Error]
	// crowded has the topics that take no publishes, by name.
	crowded atomic.Pointer[map[string]proto.Crowding]
	// shortHandOverAt is when handOverIfShort last tried. Only stepPolicy uses it.
	shortHandOverAt time.Time
	// shortHandOverTried is set once such an attempt has ended, until this node leads without being short of space.
	shortHandOverTried atomic.Bool

	policyMu sync.Mutex
	policy   *insync.Policy
	// awaitSlowFrom, if not zero, is the first index whose publishes wait for the slow zone, which is too far behind.
	awaitSlowFrom atomic.Uint64
	// lastLeader is the most recent known leader, and former the one before it. policyMu guards both.
	lastLeader, former proto.NodeID

	// shownLeader is the leader that the last check saw. Only Tick uses it and the following fields.
	shownLeader     proto.NodeID
	abdicatedAt     time.Time // when this leader last asked a follower to start an election, because it could not replicate
	electedIn       uint64    // the term at the last adjustment of the election timeout
	leaderlessTerms int       // number of consecutive terms without a leader
}

// Start begins to take part in elections and replication.
func (r *Replica) Start() error {
	term, err := r.Log.GetUint64(CurrentTerm)
	if err != nil {
		return err
	}
	r.trans.Load().ObserveTerm(term)
	if !r.bootstrapped {
		r.early.startTerm = term
	}
	if r.Raft, err = hraft.NewRaft(r.raftConfig(), r.machine, guardedLog{r.Log}, r.Log, guardedSnapshots{r.snaps, r},
		raftTransport{r.trans.Load(), r}); err != nil {
		return fmt.Errorf("starting raft: %w", err)
	}
	// A single node has no leader to wait for, so it starts an election at once. That matters to tests, which have a virtual clock,
	// and to a new node, which has waited before its bootstrap.
	if (r.cfg.VirtualClock || r.bootstrapped) && len(r.Configuration().Servers) == 1 && r.IsVoter(r.cfg.ID) {
		r.campaign()
	}
	r.started.Store(true)
	r.watchdog.init(r.Service.Loop())
	r.tasks.Go(r.watchLoops)
	r.tasks.Go(r.pingRaft)
	r.tasks.Go(r.leadership)
	r.tasks.Go(r.checkpoints)
	r.tasks.Go(r.saveBoundaries)
	r.tasks.Go(func() { r.Service.Run(r.tasks.Done()) })
	r.tasks.Go(func() { r.Service.RunScripts(r.tasks.Done()) })
	r.tasks.Go(func() { r.reads.run(r.tasks.Done()) })
	r.tasks.Go(func() { r.following.rounds.run(r.tasks.Done()) })
	return nil
}

// Stop stops serving as leader, and ends the replica's goroutines and Raft. The state can be read until Close.
func (r *Replica) Stop() error {
	r.tasks.Stop()
	r.serviceMu.Lock()
	r.closeService()
	r.serviceMu.Unlock()
	// Begin Raft's shutdown before waiting for the replica's goroutines: they may be blocked on Raft, whose main goroutine exits after a
	// failed read of the log. Wait for Raft only after closing the transport, in which its replication goroutines may be blocked.
	var down hraft.Future
	if r.Raft != nil {
		down = r.Raft.Shutdown()
	}
	r.tasks.Wait()
	_ = r.trans.Load().Close() // the transport's Close never fails
	if down == nil {
		return nil
	}
	return down.Error()
}

// Close closes the log and the engine of a stopped replica.
func (r *Replica) Close() error {
	var err error
	if r.Log != nil {
		err = r.Log.Close()
	}
	return errors.Join(err, r.Engine.Close())
}

// OpenTerm returns the term in which this replica is serving as leader, or 0 if it is not.
func (r *Replica) OpenTerm() uint64 { return r.openTerm.Load() }

// Stalled reports whether the disk has not synced for limits.StallMax, or a loop is stuck.
func (r *Replica) Stalled() bool { return r.stalled.Load() || r.Stuck() != "" }

// InSync returns the applied in-sync set. The caller must not change it.
func (r *Replica) InSync() *proto.InSync { return r.inSync.Load() }

// Appended returns the number of applied entries that added messages.
func (r *Replica) Appended() uint64 { return r.appended.Load() }

// RaftLeader returns the leader that raft knows, "" for none.
func (r *Replica) RaftLeader() proto.NodeID {
	_, id := r.Raft.LeaderWithID()
	return proto.NodeID(id)
}

// configured is called with the latest configuration whenever it changes, committed or not.
func (r *Replica) configured(_ uint64, c hraft.Configuration) {
	c = c.Clone()
	r.config.Store(&c)
	r.cfg.OnConfiguration(c)
	if t := r.trans.Load(); t != nil {
		t.SetConfiguration(0, c)
	}
}

// requireSet tells the transport which nodes form the in-sync set, whose disks a publish waits for by default.
func (r *Replica) requireSet(set proto.InSync) {
	t := r.trans.Load()
	if t == nil {
		return
	}
	ids := make([]hraft.ServerID, len(set.Nodes))
	for i, id := range set.Nodes {
		ids[i] = hraft.ServerID(id)
	}
	t.Watermark().SetRequired(ids...)
}

// Configuration returns the latest configuration.
func (r *Replica) Configuration() hraft.Configuration { return *r.config.Load() }

// Match returns the index up to which a node's disk holds the log, as far as this leader knows.
func (r *Replica) Match(id proto.NodeID) uint64 {
	return r.trans.Load().Watermark().Match(hraft.ServerID(id))
}

// LastHeard returns when data last arrived from a node.
func (r *Replica) LastHeard(id proto.NodeID) time.Time { return r.cfg.Mesh.LastHeard(peer.ID(id)) }

// IsVoter reports whether a node votes in the latest configuration.
func (r *Replica) IsVoter(id proto.NodeID) bool { return slices.Contains(r.Voters(), id) }

// Voters returns the voters of the latest configuration.
func (r *Replica) Voters() []proto.NodeID {
	var out []proto.NodeID
	for _, s := range r.Configuration().Servers {
		if s.Suffrage == hraft.Voter {
			out = append(out, proto.NodeID(s.ID))
		}
	}
	return out
}

// LeaderNow returns the current leader according to Raft or, if Raft cannot tell, according to the nodes' status messages.
func (r *Replica) LeaderNow() proto.NodeID {
	node := r.RaftLeader()
	if node == "" || node == r.cfg.ID && r.Stalled() {
		if other, _ := r.cfg.Directory.Leader(time.Now()); other != r.cfg.ID {
			return other
		}
	}
	return node
}

// Leading reports whether the replica is the leader and is serving requests, and in which term.
func (r *Replica) Leading() (term uint64, ok bool) {
	term = r.openTerm.Load()
	return term, term != 0
}
