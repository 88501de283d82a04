package engine

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/limits"
)

// Options configures an Engine.
type Options struct {
	// Dir is the directory that holds the store's generation directories.
	Dir string
	// FS is the file system; nil is the operating system's.
	FS vfs.FS
	// Shard is this state machine's shard number.
	Shard uint16
	// CacheBytes is the size of Pebble's block cache (default 64 MiB). MemTableBytes is the size of one memtable (32 MiB; up to four
	// exist while a flush lags). RecentBytes limits the cache of recent entries, from which new messages are delivered without a disk
	// read (64 MiB; negative disables it).
	CacheBytes, MemTableBytes, RecentBytes int64
	// CheckpointLogBytes and CheckpointDirtyBytes are the thresholds of NeedsCheckpoint (default 128 MiB and 32 MiB).
	CheckpointLogBytes, CheckpointDirtyBytes int64
	Logger                                   hclog.Logger
	// OnFatal, if set, is called with the first fatal error, such as corruption or a failed background write. From then on Apply,
	// Checkpoint and Load return that error. It must not call back into the Engine.
	OnFatal func(error)
	// Spawn runs a function concurrently; the engine uses it for background file writes. The default runs it synchronously.
	Spawn func(func())

	// Log, if set, lets payloads of at least InLogBytes (default 16 KiB) stay in the WAL. If it is nil, all payloads are copied.
	Log        Log
	InLogBytes int64

	// For tests: see the store's Config.
	residentSlots, scanLimit int
	pageShift                uint8
	lookAhead                int // limits.KeyLookAheadMax, for tests
	entryRowBytes            int // limits.RowBytesPerEntryMax, for tests

	bufferBytes int64  // replaces the constant; for tests
	packBytes   int64  // the maximum size of a pack; for tests
	fatal       func() // for tests: called instead of panicking on a fatal Pebble error; must not return
}

// config fills in the defaults.
func (o Options) config() storeConfig {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Spawn == nil {
		o.Spawn = func(f func()) { f() }
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	return storeConfig{Dir: o.Dir, FS: o.FS, Shard: o.Shard, Logger: o.Logger, OnFatal: o.OnFatal, Spawn: o.Spawn, Log: o.Log,
		CacheBytes: cmp.Or(o.CacheBytes, 64<<20), MemTableBytes: cmp.Or(o.MemTableBytes, 32<<20), RecentBytes: cmp.Or(o.RecentBytes, 64<<20),
		CheckpointLogBytes: cmp.Or(o.CheckpointLogBytes, 128<<20), CheckpointDirtyBytes: cmp.Or(o.CheckpointDirtyBytes, 32<<20),
		InLogBytes: cmp.Or(o.InLogBytes, inLogBytes), packBytes: cmp.Or(o.packBytes, packBytes), bufferBytes: cmp.Or(o.bufferBytes, bufferBytes),
		residentSlots: cmp.Or(o.residentSlots, residentSlots), pageShift: cmp.Or(o.pageShift, pageShift),
		scanLimit: cmp.Or(o.scanLimit, limits.ScannedPerCommandMax), lookAhead: cmp.Or(o.lookAhead, limits.KeyLookAheadMax),
		entryRowBytes: cmp.Or(o.entryRowBytes, limits.RowBytesPerEntryMax), fatal: o.fatal}
}

// storeConfig is engine.Options with the defaults filled in.
type storeConfig struct {
	Dir     string
	FS      vfs.FS
	Shard   uint16
	Logger  hclog.Logger
	OnFatal func(error)
	Spawn   func(func())
	Log     Log

	CacheBytes, MemTableBytes, RecentBytes, InLogBytes int64
	CheckpointLogBytes, CheckpointDirtyBytes           int64

	// The rest are constants, except in tests.

	packBytes     int64  // size at which a pack file is closed
	bufferBytes   int64  // size of the keyspace's write buffer at which Apply waits for a checkpoint
	residentSlots int    // unacknowledged messages kept in memory; negative evicts all
	pageShift     uint8  // log2 of the offsets in a chunk of unacknowledged messages
	scanLimit     int    // limits.ScannedPerCommandMax
	lookAhead     int    // limits.KeyLookAheadMax
	entryRowBytes int    // limits.RowBytesPerEntryMax
	fatal         func() // replaces the panic when Pebble cannot continue; must not return
}

// Engine is the state machine of one shard: see DESIGN.md beside this file.
type Engine struct {
	shard        *shardState
	speculations speculationHost
}

// storeState is a shard's Pebble database and payload files, its locks, and the state that belongs to no topic. The other state
// packages embed it.
//
// Lock order: cpMu, dbMu, mu.
type storeState struct {
	o    storeConfig
	keys keyspace

	// cpMu serialises the operations that replace or copy the durable checkpoint: Checkpoint, Export, Install and Reopen.
	cpMu    sync.Mutex
	durable atomic.Pointer[state] // as of the durable checkpoint; nil before the first
	gen     uint64                // the generation that is open
	// installed is the state of a snapshot that has been installed but not yet loaded by Reopen.
	installed *state
	swept     int64       // expired blocks up to this tick have been removed
	pressure  atomic.Bool // the disk is nearly full

	// dbMu is read-locked to read the database outside mu, and write-locked while the database is replaced.
	dbMu sync.RWMutex

	// mu guards the fields below, and the state of all other packages.
	mu    sync.RWMutex
	db    *pebble.DB
	packs *pack.Set

	state
	// levelSeen and secretSeen are copies of the level and secret as of the last entry, for readers that do not hold mu.
	levelSeen  atomic.Uint32
	secretSeen atomic.Pointer[[]byte]

	// The following fields describe the entry being applied.

	applying bool
	entry    []byte
	fx       *proto.Effects
	pos      uint32         // position of the next message in the entry
	intake   proto.IntakeID // client session of the running command
	// scriptTime is set while the stream commands of a script are applied: see commandTime.
	scriptTime proto.Stamp
	// giving is the remaining reply size budget of the running transaction, or nil outside one.
	giving *proto.ReplyBudget
	// fork is set in a scratch copy of a shard, on which a script runs its stream commands.
	fork   *forkReads
	rowBuf []byte // reused to encode rows

	logBytes  atomic.Int64 // bytes of log applied since the last checkpoint
	dirtRough atomic.Int64 // estimated size of the next checkpoint's batch

	failed  atomic.Pointer[failure]
	failure chan struct{} // closed when failed is set
	flushed chan struct{} // signalled when Pebble has flushed

	// seeLaterRows breaks rule 16(a) of DESIGN.md. It is a negative control for the crash tests.
	seeLaterRows bool
}

// newStore returns a store with no database open.
func newStore(c storeConfig) *storeState {
	return &storeState{o: c, keys: keyspace{c.Shard}, failure: make(chan struct{}), flushed: make(chan struct{}, 1)}
}

// key returns the key of a row.
func (st *storeState) key(kind byte, parts ...uint64) []byte { return st.keys.key(kind, parts...) }

// forkReads records what the result of a script's stream command depends on, apart from the versions of topics and groups.
type forkReads struct {
	now int64 // cluster time of the command
	// values lists the command's keys that hold a non-stream type.
	values []string
	// until is the cluster time at which the result may become invalid, because a message that it used expires or runs out of deliveries.
	until int64
	// observed counts the pending entries that the command has looked at.
	observed int
}

// topicState holds a shard's topics and the caches of their blocks.
type topicState struct {
	*storeState
	topics map[string]*topic
	byInc  map[uint64]*topic
	// removedTopics lists the deleted incarnations whose rows the next checkpoint deletes.
	removedTopics []uint64
	// catching holds the incarnations of the topics whose head has yet to be scanned for acknowledged messages to drop.
	catching map[uint64]bool
	// keptUploads holds the large messages whose parts must outlive the message, because it is a dead letter.
	keptUploads map[uint64]bool
	open        []*topic // the topics that the entry being applied has added a block to

	recent          []recentEntry // the cached entries are recent[recentHead:]
	recentHead      int
	recentBytes     int64
	headers         *headerCache
	payloads        payloadCache
	deploymentNames map[string]uint64 // caches the hashes of deployment names

	// countMu guards topic.counts, which queries fill too.
	countMu sync.Mutex
}

// reset forgets all topics.
func (ts *topicState) reset() {
	ts.topics, ts.byInc = make(map[string]*topic), make(map[uint64]*topic)
	ts.catching, ts.keptUploads = make(map[uint64]bool), make(map[uint64]bool)
	ts.removedTopics, ts.open = nil, nil
	ts.recent, ts.recentHead, ts.recentBytes = nil, 0, 0
	ts.headers = &headerCache{limit: max(ts.o.CacheBytes/8, 1<<20)}
	ts.payloads.reset(max(ts.o.CacheBytes/2, 1<<20))
}

// groupState holds a shard's consumer groups, and what they share: the memory budget, the limit on leases and the long polls' timers.
type groupState struct {
	*storeState
	Topics *topicState

	groups     []*group // indexed by group.number; nil where a group was deleted
	freeGroups []uint64 // the numbers of deleted groups
	// removedGroups (topic, group) lists the deleted incarnations whose rows the next checkpoint deletes.
	removedGroups [][2]uint64
	slots         slotPool
	pager         pager
	crowd         crowd
	past          pastLeases
	due           order.Timers // groups with long polls, by the time at which a message next becomes deliverable
	tidyAt        int          // number of the group that the next entry folds

	// These limits are constants, except in tests.
	unsettledMax, valkeyMax, consumersMax int

	// The following fields are reused by each entry.

	scratch []proto.Delivery // the deliveries of the running receive
	done    []doneNote       // the messages acknowledged in topics that drop them
	touched []*group         // the groups whose long polls have to be checked
}

// newGroupState returns an empty set with the default limits.
func newGroupState(ts *topicState) *groupState {
	return &groupState{storeState: ts.storeState, Topics: ts, crowd: crowd{always: limits.UnsettledAlways, most: limits.UnsettledPerShardMax},
		unsettledMax: limits.UnsettledPerGroupMax, valkeyMax: limits.UnsettledPerValkeyGroupMax, consumersMax: limits.ConsumersPerGroupMax}
}

// reset forgets all groups.
func (gs *groupState) reset() {
	gs.groups, gs.removedGroups, gs.freeGroups, gs.touched = nil, nil, nil, nil
	gs.crowd.held, gs.crowd.leases, gs.crowd.full = 0, 0, false
	gs.slots, gs.pager = slotPool{}, pager{gs: gs}
	gs.past = pastLeases{stamp: &gs.stamp, last: make([]pastLease, pastLeasesMax)}
	gs.due, gs.tidyAt = nil, 0
}

// begin prepares for an entry.
func (gs *groupState) begin() { gs.touched, gs.done = gs.touched[:0], gs.done[:0] }

// topicGroups holds the groups of one topic.
type topicGroups struct {
	groups map[string]*group
	byInc  map[uint64]*group
	parked []*group // the groups with long polls
	keyed  []*group // the groups that deliver by key
}

// noGroups stands for the groups of a topic that has never had one. It is not written to.
var noGroups topicGroups

// groupsOf returns the groups of a topic.
func groupsOf(t *topic) *topicGroups {
	if groups, ok := t.attached.(*topicGroups); ok {
		return groups
	}
	return &noGroups
}

// publishState holds the messages of the running publish command between their validation and their addition to a topic.
type publishState struct {
	*storeState
	Topics *topicState
	Groups *groupState
	Delays *delayState
	Dedup  *dedupState

	heads []recordHeadNote
	// specials is empty if no message has options, and otherwise parallel to heads.
	specials []special
}

// shardState is the whole state of one shard.
type shardState struct {
	*storeState
	Sessions  *intakeState
	Documents *documentState
	Topics    *topicState
	Groups    *groupState
	Dedup     *dedupState
	Delays    *delayState
	Uploads   *uploadState
	Keyspace  *keyspaceState
	Publisher *publishState

	// The following fields describe the entry being applied.

	copied  int64 // bytes copied by COPY commands
	advance int64 // milliseconds by which Advance commands move the clocks
	// effectsApplied counts the script effects, and rowsBefore is the hash of the keyspace's rows before the entry.
	effectsApplied, rowsBefore uint64
	// fenced is set by a Fence, and committed by a transaction's commit.
	fenced, committed bool

	// beforeStore runs before each entry's rows are written. The crash tests use it to break rules 16(b) and (c) of DESIGN.md.
	beforeStore func() error
}

// newShard connects the parts of an empty shard.
func newShard(c storeConfig) *shardState {
	st := newStore(c)
	ts := &topicState{storeState: st}
	gs := newGroupState(ts)
	ik := &dedupState{storeState: st, newKeysMax: newKeysMax}
	dq := &delayState{storeState: st, Topics: ts, Groups: gs, changesMax: limits.DelayedChangesMax}
	us := &uploadState{storeState: st, Topics: ts, Delays: dq}
	return &shardState{storeState: st, Sessions: &intakeState{}, Documents: &documentState{storeState: st}, Topics: ts, Groups: gs,
		Dedup: ik, Delays: dq, Uploads: us, Keyspace: &keyspaceState{storeState: st, Topics: ts, Groups: gs, Uploads: us},
		Publisher: &publishState{storeState: st, Topics: ts, Groups: gs, Delays: dq, Dedup: ik}}
}

// speculationHost starts speculations on a shard, and tells the open one what later entries change.
type speculationHost struct {
	sh   *shardState
	open atomic.Pointer[Speculation]
}

// awaitEarlier waits for the open transaction if it began before cluster time at, and reports whether it did.
func (h *speculationHost) awaitEarlier(at int64) bool {
	s := h.open.Load()
	if s == nil || s.txn == nil || at <= s.now.Cluster {
		return false
	}
	<-s.closed
	return true
}

type failure struct{ err error }

// recordHeadNote holds a record's location and metadata, saved while a publish is validated.
type recordHeadNote struct {
	start, size uint32
	body        uint32
	retention   uint32
	key         proto.HashedKey
}

// fail records the first fatal error. Later calls of Apply, Checkpoint and Load return it.
func (st *storeState) fail(err error) {
	if st.failed.CompareAndSwap(nil, &failure{err}) {
		close(st.failure)
		if st.o.OnFatal != nil {
			st.o.OnFatal(err)
		}
	}
}

// Err implements Engine.Err.
func (st *storeState) Err() error {
	if f := st.failed.Load(); f != nil {
		return f.err
	}
	return nil
}

// Applied returns the index and term of the last applied entry.
func (e *Engine) Applied() (index, term uint64) {
	e.shard.mu.RLock()
	defer e.shard.mu.RUnlock()
	return e.shard.index, e.shard.term
}

// Stamp returns the clocks as of the last applied entry, virtual advances included.
func (e *Engine) Stamp() Stamp {
	e.shard.mu.RLock()
	defer e.shard.mu.RUnlock()
	return e.shard.stamp
}

// InSync returns the in-sync set.
func (e *Engine) InSync() InSync {
	e.shard.mu.RLock()
	defer e.shard.mu.RUnlock()
	return InSync{Epoch: e.shard.inSync.Epoch, Nodes: slices.Clone(e.shard.inSync.Nodes)}
}

// ClusterID returns the cluster id, empty before Init.
func (e *Engine) ClusterID() string {
	e.shard.mu.RLock()
	defer e.shard.mu.RUnlock()
	return e.shard.clusterID
}

// Secret returns the cluster secret, nil before Init. It does not wait for Apply, and the caller must not change the slice.
func (e *Engine) Secret() []byte {
	if seen := e.shard.secretSeen.Load(); seen != nil {
		return *seen
	}
	return nil
}

// publishLevelAndSecret updates the copies of the level and secret that are read without mu.
func (st *storeState) publishLevelAndSecret() {
	st.levelSeen.Store(st.level)
	if seen := st.secretSeen.Load(); seen == nil || !bytes.Equal(*seen, st.secret) {
		secret := st.secret // safe to share: the slice is replaced, never modified
		st.secretSeen.Store(&secret)
	}
}

// CurrentLevel implements Engine.Level.
func (st *storeState) CurrentLevel() uint32 { return st.levelSeen.Load() }

// Members returns the membership of the last applied configuration.
func (e *Engine) Members() []Member {
	e.shard.mu.RLock()
	defer e.shard.mu.RUnlock()
	return slices.Clone(e.shard.members)
}

// Configuration returns the last applied configuration as it was encoded, and its index.
func (e *Engine) Configuration() (encoded []byte, index uint64) {
	e.shard.mu.RLock()
	defer e.shard.mu.RUnlock()
	return slices.Clone(e.shard.configuration), e.shard.configurationIndex
}

// Intake reports whether a client session is open.
func (e *Engine) Intake(id IntakeID) bool {
	e.shard.mu.RLock()
	defer e.shard.mu.RUnlock()
	return e.shard.Sessions.intakes[id] != nil
}

// DurableMeta implements Engine.Durable.
func (st *storeState) DurableMeta() proto.Meta {
	if s := st.durable.Load(); s != nil {
		return s.meta()
	}
	return proto.Meta{}
}

// NeedsCheckpoint reports whether enough log or dirty state has accumulated since the last checkpoint. The caller is responsible for
// time-based checkpoints.
func (e *Engine) NeedsCheckpoint() bool {
	return e.shard.logBytes.Load() >= e.shard.o.CheckpointLogBytes || e.shard.dirtRough.Load()+e.shard.Keyspace.buffered.Load() >= e.shard.o.CheckpointDirtyBytes
}

// Metrics returns Pebble's metrics, or nil after Close.
func (e *Engine) Metrics() *pebble.Metrics {
	e.shard.dbMu.RLock()
	defer e.shard.dbMu.RUnlock()
	if e.shard.db == nil {
		return nil
	}
	return e.shard.db.Metrics()
}

func (sh *shardState) resetMemory() {
	sh.state = state{}
	sh.logBytes.Store(0)
	sh.dirtRough.Store(0)
	sh.Topics.reset()
	sh.Groups.reset()
	for _, p := range sh.parts() {
		p.Reset()
	}
}

// load reads the last checkpoint from the open store into memory.
func (sh *shardState) load() (err error) {
	defer sh.recoverPageFault(&err)
	sh.resetMemory()
	var have bool
	err = sh.scan(rowState, func(key, v []byte) (err error) {
		have = true
		sh.state, err = parseState(v)
		return err
	})
	if err != nil {
		return err
	}
	sh.publishLevelAndSecret()
	if !have {
		sh.durable.Store(nil)
		sh.swept = 0
		return nil
	}
	if err := sh.scan(rowPack, sh.loadPack); err != nil {
		return err
	}
	if err := sh.Topics.load(); err != nil {
		return err
	}
	if err := sh.Groups.load(); err != nil {
		return err
	}
	if err := sh.scan(rowString, sh.Keyspace.loadString); err != nil {
		return err
	}
	for _, t := range sh.Topics.byInc {
		sh.Keyspace.scheduleExpiry(t.inc, t.name, t.expireAt)
	}
	for _, p := range sh.parts() {
		if err := p.Load(sh.scan); err != nil {
			return err
		}
	}
	if err := sh.Topics.loadCopies(); err != nil {
		return err
	}
	if err := sh.Topics.loadFloors(); err != nil {
		return err
	}
	if err := sh.Groups.loadTurns(); err != nil {
		return err
	}
	buildIndexes(sh.Groups)
	sh.Groups.recount()
	s := sh.cloneState()
	sh.durable.Store(&s)
	return nil
}

// load reads the topics of the last checkpoint.
func (ts *topicState) load() error {
	err := ts.scan(rowTopic, func(key, v []byte) error {
		inc, _ := keyPart(key, 0)
		t, err := parseTopic(inc, v)
		if err != nil {
			return err
		}
		ts.topics[t.name], ts.byInc[inc] = t, t
		t.stagedFrom = t.firstIndex // the checkpoint that wrote this row also deleted the earlier delayed messages
		if t.catching {
			ts.catching[inc] = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	return ts.scan(rowMarks, ts.loadMarks)
}

// loadFloors reads where the stored blocks of each topic begin.
func (ts *topicState) loadFloors() error {
	ts.swept = 0
	return ts.scan(rowFloor, func(key, v []byte) error {
		inc, _ := keyPart(key, 0)
		f, err := parseFloor(v)
		if err != nil {
			return err
		}
		if inc == 0 {
			ts.swept = int64(f.offset)
		} else if t := ts.byInc[inc]; t != nil {
			t.floor, t.gone = f, max(t.first, f.offset)
		}
		return nil
	})
}

// load reads the groups of the last checkpoint, with their consumers and unacknowledged messages.
func (gs *groupState) load() error {
	err := gs.scan(rowGroup, func(key, v []byte) error {
		tinc, _ := keyPart(key, 0)
		ginc, _ := keyPart(key, 1)
		t := gs.Topics.byInc[tinc]
		if t == nil {
			return fmt.Errorf("group %d of unknown topic %d: %w", ginc, tinc, proto.ErrMalformed)
		}
		g, err := parseGroup(t, ginc, v)
		if err != nil {
			return err
		}
		gs.add(t, g)
		return nil
	})
	if err != nil {
		return err
	}
	if err := gs.scan(rowConsumer, gs.loadConsumer); err != nil {
		return err
	}
	if err := gs.scan(rowChunk, gs.loadChunk); err != nil {
		return err
	}
	for _, g := range gs.groups {
		g.rebuild()
	}
	return nil
}

func (st *storeState) cloneState() state {
	s := st.state
	s.secret = slices.Clone(s.secret)
	s.configuration = slices.Clone(s.configuration)
	s.members = slices.Clone(s.members)
	s.inSync.Nodes = slices.Clone(s.inSync.Nodes)
	return s
}

// scan visits all rows of a kind.
func (st *storeState) scan(kind byte, visit func(key, value []byte) error) (err error) {
	defer st.recoverCorruption(&err)
	it, err := st.db.NewIter(&pebble.IterOptions{LowerBound: st.key(kind), UpperBound: st.keyEnd(kind)})
	if err != nil {
		return fmt.Errorf("engine: reading rows %c: %w", kind, err)
	}
	defer func() { _ = it.Close() }()
	for it.First(); it.Valid(); it.Next() {
		v, err := it.ValueAndErr()
		if err == nil {
			err = visit(it.Key(), v)
		}
		if err != nil {
			return fmt.Errorf("engine: row %x: %w", it.Key(), err)
		}
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("engine: reading rows %c: %w", kind, err)
	}
	return nil
}

// keyEnd returns an upper bound for the keys of all rows of a kind.
func (st *storeState) keyEnd(kind byte) []byte {
	return append(st.key(kind), 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff)
}
