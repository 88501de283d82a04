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

	"tercet.dev/tercet/engine/internal/pack"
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

	// For tests: the budget of resident slots (negative evicts all), pageShift and limits.ScannedPerCommandMax.
	residentSlots, scanLimit int
	pageShift                uint8
	lookAhead                int // limits.KeyLookAheadMax, for tests
	entryRowBytes            int // limits.RowBytesPerEntryMax, for tests

	bufferBytes int64  // replaces the constant; for tests
	packBytes   int64  // the maximum size of a pack; for tests
	fatal       func() // for tests: called instead of panicking on a fatal Pebble error; must not return
}

func (o *Options) defaults() {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	def := func(p *int64, v int64) {
		if *p == 0 {
			*p = v
		}
	}
	def(&o.CacheBytes, 64<<20)
	def(&o.MemTableBytes, 32<<20)
	def(&o.RecentBytes, 64<<20)
	def(&o.CheckpointLogBytes, 128<<20)
	def(&o.CheckpointDirtyBytes, 32<<20)
	def(&o.packBytes, packBytes)
	def(&o.bufferBytes, bufferBytes)
	def(&o.InLogBytes, inLogBytes)
	o.residentSlots, o.scanLimit = cmp.Or(o.residentSlots, residentSlots), cmp.Or(o.scanLimit, limits.ScannedPerCommandMax)
	o.pageShift, o.lookAhead = cmp.Or(o.pageShift, pageShift), cmp.Or(o.lookAhead, limits.KeyLookAheadMax)
	o.entryRowBytes = cmp.Or(o.entryRowBytes, limits.RowBytesPerEntryMax)
	if o.Spawn == nil {
		o.Spawn = func(f func()) { f() }
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
}

// Engine is the state machine of one shard: see DESIGN.md beside this file.
//
// Lock order: cpMu, dbMu, mu.
type Engine struct {
	o    Options
	keys keyspace

	// cpMu serialises the operations that replace or copy the durable checkpoint: Checkpoint, Export, Install and Reopen.
	cpMu    sync.Mutex
	durable atomic.Pointer[state]
	gen     uint64 // the generation that is open
	// installed is the state of a snapshot that has been installed but not yet loaded by Reopen.
	installed *state
	swept     int64 // expired blocks up to this tick have been removed

	reclaimState

	// dbMu is read-locked to read the store outside mu, and write-locked while the store is replaced.
	dbMu sync.RWMutex

	// mu guards everything below.
	mu sync.RWMutex
	db *pebble.DB

	state
	// levelSeen and secretSeen are copies of the level and secret as of the last entry, for readers that do not hold mu.
	levelSeen  atomic.Uint32
	secretSeen atomic.Pointer[[]byte]
	topics     map[string]*topic
	byInc      map[uint64]*topic

	// The parts; see parts.go.
	intakeState
	documentState
	delayState
	uploadState
	dedupState
	keyspaceState
	entryScratch

	// speculation is the open Speculation, if any.
	speculation atomic.Pointer[Speculation]
	// fork is set in the scratch engine of a fork.
	fork *fork

	// catching holds the incarnations of the topics whose head dropDone has yet to scan.
	catching map[uint64]bool
	// keptUploads holds the large messages whose parts must outlive the message, because it is a dead letter.
	keptUploads map[uint64]bool
	// removedTopics and removedGroups (topic, group) list the deleted incarnations whose rows the next checkpoint deletes.
	removedTopics []uint64
	removedGroups [][2]uint64
	freeGroups    []uint64
	slots         slotPool
	pager         pager
	crowd         crowd
	past          pastLeases
	groups        []*group // all groups, indexed by the number that identifies them in due

	recent      []recentEntry
	recentHead  int
	recentBytes int64
	headers     *headerCache
	payloads    payloadCache
	packs       *pack.Set

	due       timers // groups with long polls, by the time at which a message next becomes deliverable
	tidyAt    int
	logBytes  atomic.Int64 // bytes of log applied since the last checkpoint
	dirtRough atomic.Int64

	unsettledMax, valkeyMax, newKeysMax, consumersMax, changesMax int

	// countMu guards topic.counts, which queries fill too.
	countMu sync.Mutex
	// scanMu guards scanList, SCAN's cached list of all keys, and scanVersion, the keyspace version that it reflects.
	scanMu      sync.Mutex
	scanList    []keyName
	scanVersion uint64

	// strings holds the string keys below feature level 3. expiries orders those keys and topics by expiry time.
	strings        map[string]*stringKey
	stringBytes    int64
	removedStrings []uint64
	expiries       timers
	byExpiry       map[uint64]string // incarnation -> current name, for keys with an expiry
	expired        uint64            // number of keys that have expired since this engine was opened
	failed         atomic.Pointer[failure]
	failure        chan struct{} // closed when failed is set
	flushed        chan struct{} // signalled when Pebble has flushed

	// Negative controls for the crash tests: seeLaterRows breaks rule 16(a) of DESIGN.md, and beforeStore breaks (b) and (c).
	seeLaterRows bool
	beforeStore  func(*Engine) error
}

type failure struct{ err error }

// recordHeadNote holds a record's location and metadata, saved while a publish is validated.
type recordHeadNote struct {
	start, size uint32
	body        uint32
	retention   uint32
	key         messageKey
}

// fail records the first fatal error. Later calls of Apply, Checkpoint and Load return it.
func (e *Engine) fail(err error) {
	if e.failed.CompareAndSwap(nil, &failure{err}) {
		close(e.failure)
		if e.o.OnFatal != nil {
			e.o.OnFatal(err)
		}
	}
}

// Err returns the error that stopped the engine, or nil.
func (e *Engine) Err() error {
	if f := e.failed.Load(); f != nil {
		return f.err
	}
	return nil
}

// Applied returns the index and term of the last applied entry.
func (e *Engine) Applied() (index, term uint64) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.index, e.term
}

// Stamp returns the clocks as of the last applied entry, virtual advances included.
func (e *Engine) Stamp() Stamp {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.stamp
}

// InSync returns the in-sync set.
func (e *Engine) InSync() InSync {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return InSync{Epoch: e.inSync.Epoch, Nodes: slices.Clone(e.inSync.Nodes)}
}

// ClusterID returns the cluster id, empty before Init.
func (e *Engine) ClusterID() string {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.clusterID
}

// Secret returns the cluster secret, nil before Init. It does not wait for Apply, and the caller must not change the slice.
func (e *Engine) Secret() []byte {
	if seen := e.secretSeen.Load(); seen != nil {
		return *seen
	}
	return nil
}

// show updates the copies of the level and secret that are read without mu.
func (e *Engine) show() {
	e.levelSeen.Store(e.level)
	if seen := e.secretSeen.Load(); seen == nil || !bytes.Equal(*seen, e.secret) {
		secret := e.secret // safe to share: the slice is replaced, never modified
		e.secretSeen.Store(&secret)
	}
}

// Level returns the replicated feature level. It does not wait for Apply.
func (e *Engine) Level() uint32 { return e.levelSeen.Load() }

// Members returns the membership of the last applied configuration.
func (e *Engine) Members() []Member {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return slices.Clone(e.members)
}

// Configuration returns the last applied configuration as it was encoded, and its index.
func (e *Engine) Configuration() (encoded []byte, index uint64) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return slices.Clone(e.configuration), e.configurationIndex
}

// Intake reports whether a client session is open.
func (e *Engine) Intake(id IntakeID) bool {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.intakes[id] != nil
}

// Durable returns the log position of the last durable checkpoint, or the zero Meta if there is none.
func (e *Engine) Durable() Meta {
	if s := e.durable.Load(); s != nil {
		return s.meta()
	}
	return Meta{}
}

// NeedsCheckpoint reports whether enough log or dirty state has accumulated since the last checkpoint. The caller is responsible for
// time-based checkpoints.
func (e *Engine) NeedsCheckpoint() bool {
	return e.logBytes.Load() >= e.o.CheckpointLogBytes || e.dirtRough.Load()+e.buffered.Load() >= e.o.CheckpointDirtyBytes
}

// Metrics returns Pebble's metrics, or nil after Close.
func (e *Engine) Metrics() *pebble.Metrics {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	if e.db == nil {
		return nil
	}
	return e.db.Metrics()
}

func (e *Engine) resetMemory() {
	e.state = state{}
	e.speculation.Load().invalidate(nil)
	e.topics = make(map[string]*topic)
	e.byInc = make(map[uint64]*topic)
	e.owner = e
	for _, p := range e.parts() {
		p.reset()
	}
	e.groups = nil
	e.removedTopics, e.removedGroups, e.freeGroups = nil, nil, nil
	e.slots = slotPool{}
	e.crowd.held, e.crowd.leases, e.crowd.full = 0, 0, false
	e.pager = pager{e: e}
	e.past = pastLeases{stamp: &e.stamp, last: make([]pastLease, pastLeasesMax)}
	e.catching = make(map[uint64]bool)
	e.keptUploads = make(map[uint64]bool)
	e.recent, e.recentHead, e.recentBytes = nil, 0, 0
	e.due, e.tidyAt = nil, 0
	e.entryScratch.reset()
	e.headers = &headerCache{limit: max(e.o.CacheBytes/8, 1<<20)}
	e.payloads.reset(max(e.o.CacheBytes/2, 1<<20))
	e.logBytes.Store(0)
	e.dirtRough.Store(0)
	if e.unsettledMax == 0 {
		e.unsettledMax = limits.UnsettledPerGroupMax
	}
	if e.valkeyMax == 0 {
		e.valkeyMax = limits.UnsettledPerValkeyGroupMax
	}
	if e.newKeysMax == 0 {
		e.newKeysMax = newKeysMax
	}
	if e.consumersMax == 0 {
		e.consumersMax = limits.ConsumersPerGroupMax
	}
	if e.changesMax == 0 {
		e.changesMax = limits.DelayedChangesMax
	}
	if e.crowd.most == 0 {
		e.crowd.always, e.crowd.most = limits.UnsettledAlways, limits.UnsettledPerShardMax
	}
	e.resetKeys()
}

// load reads the last checkpoint from the open store into memory.
func (e *Engine) load() (err error) {
	defer e.recoverPageFault(&err)
	e.resetMemory()
	var have bool
	err = e.scan(rowState, func(key, v []byte) (err error) {
		have = true
		e.state, err = parseState(v)
		return err
	})
	if err != nil {
		return err
	}
	e.show()
	if !have {
		e.durable.Store(nil)
		e.swept = 0
		return nil
	}
	if err := e.scan(rowPack, e.loadPack); err != nil {
		return err
	}
	err = e.scan(rowTopic, func(key, v []byte) error {
		inc, _ := keyPart(key, 0)
		t, err := parseTopic(inc, v)
		if err != nil {
			return err
		}
		e.topics[t.name], e.byInc[inc] = t, t
		t.stagedFrom = t.firstIndex // the checkpoint that wrote this row also deleted the earlier delayed messages
		if t.catching {
			e.catching[inc] = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	err = e.scan(rowGroup, func(key, v []byte) error {
		tinc, _ := keyPart(key, 0)
		ginc, _ := keyPart(key, 1)
		t := e.byInc[tinc]
		if t == nil {
			return fmt.Errorf("group %d of unknown topic %d: %w", ginc, tinc, errMalformed)
		}
		g, err := parseGroup(t, ginc, v)
		if err != nil {
			return err
		}
		e.addGroup(t, g)
		return nil
	})
	if err != nil {
		return err
	}
	if err := e.scan(rowMarks, e.loadMarks); err != nil {
		return err
	}
	if err := e.scan(rowConsumer, e.loadConsumer); err != nil {
		return err
	}
	if err := e.scan(rowString, e.loadString); err != nil {
		return err
	}
	if err := e.scan(rowChunk, e.loadChunk); err != nil {
		return err
	}
	for _, t := range e.byInc {
		e.expires(t.inc, t.name, t.expireAt)
	}
	for _, g := range e.groups {
		g.rebuild()
	}
	for _, p := range e.parts() {
		if err := p.load(e.scan); err != nil {
			return err
		}
	}
	if err := e.loadCopies(); err != nil {
		return err
	}
	e.swept = 0
	err = e.scan(rowFloor, func(key, v []byte) error {
		inc, _ := keyPart(key, 0)
		f, err := parseFloor(v)
		if err != nil {
			return err
		}
		if inc == 0 {
			e.swept = int64(f.offset)
		} else if t := e.byInc[inc]; t != nil {
			t.floor, t.gone = f, max(t.first, f.offset)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := e.loadKeyed(); err != nil {
		return err
	}
	e.recount()
	s := e.cloneState()
	e.durable.Store(&s)
	return nil
}

func (e *Engine) cloneState() state {
	s := e.state
	s.secret = slices.Clone(s.secret)
	s.configuration = slices.Clone(s.configuration)
	s.members = slices.Clone(s.members)
	s.inSync.Nodes = slices.Clone(s.inSync.Nodes)
	return s
}

// scan visits all rows of a kind.
func (e *Engine) scan(kind byte, visit func(key, value []byte) error) (err error) {
	defer e.damaged(&err)
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(kind), UpperBound: keyspaceEnd(e.keys, kind)})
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

// keyspaceEnd returns an upper bound for all row keys of a kind in a shard.
func keyspaceEnd(k keyspace, kind byte) []byte {
	return append(k.key(kind), 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff)
}
