package store

import (
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/spill"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/internal/budget"
)

// Config is engine.Options with the defaults filled in.
type Config struct {
	Dir     string
	FS      vfs.FS
	Shard   uint16
	Logger  hclog.Logger
	OnFatal func(error)
	Spawn   func(func())
	Log     Log
	Peers   integrity.Peers

	CacheBytes, MemTableBytes, RecentBytes, InLogBytes int64
	CheckpointLogBytes, CheckpointDirtyBytes           int64
	// CheckpointRowBytes is the size of the keyspace's write buffer at which a checkpoint is due.
	CheckpointRowBytes int64
	IndexBytes         int64 // memory budget of Store.Spill
	// ResidentSlots is the number of unacknowledged messages kept in memory, plus up to as many live leases. Negative evicts all.
	ResidentSlots int

	// The remaining fields are constants, except in tests.

	PackBytes       int64  // size at which a pack file is closed
	BufferBytes     int64  // size of the keyspace's write buffer at which Apply waits for a checkpoint
	PageShift       uint8  // log2 of the offsets in a chunk of unacknowledged messages
	ScanLimit       int    // entries that one command may skip: limits.ScannedPerCommandMax
	LookAhead       int    // look-ahead of a keyed group: limits.KeyLookAheadMax
	SegmentMessages int    // size of a segment of a keyed group's index
	EntryRowBytes   int    // write budget of a log entry: limits.RowBytesPerEntryMax
	Fatal           func() // replaces the exit or panic when Pebble cannot continue; must not return
}

// Store is a shard's Pebble database and payload files, its locks, and the state that belongs to no topic. The other state
// packages point to it.
//
// Lock order: CheckpointMu, DBMu, Mu.
type Store struct {
	Config Config
	Layout keyLayout

	// CheckpointMu serialises the operations that replace or copy the durable checkpoint: Checkpoint, Export, Install and Reopen.
	CheckpointMu sync.Mutex
	Durable      atomic.Pointer[State] // the state as of the last durable checkpoint; nil before the first
	Gen          uint64                // number of the open store directory
	// Installed is the state of a snapshot that has been installed but not yet loaded by Reopen.
	Installed *State
	Swept     int64       // expired blocks are removed up to this time, in units of ExpiryUnit
	Pressure  atomic.Bool // the disk is nearly full
	Reads     *pack.Gate  // bounds the reads of payloads

	// tightest is what SetTightest has stored.
	tightest atomic.Pointer[budget.Voter]
	paging   paging

	// DBMu is read-locked to read the database outside Mu, and write-locked while the database is replaced.
	DBMu sync.RWMutex

	// Mu guards the fields below, and the state of all other packages.
	Mu    sync.RWMutex
	DB    lsm.DB
	Packs *pack.Set
	// Spill holds the indexes that grow with a backlog. It is nil in a fork.
	Spill *spill.Pool
	// Window is set in a received snapshot, which must fit in memory beside the state that it replaces. Only these topics are loaded,
	// and consumers and documents are only checked.
	Window *Window
	// OldNames is set while a state is loaded in place of another.
	OldNames Names
	// Progress rises while the store writes files or an index in Spill grows. It tells slow work from a hang, and needs no lock.
	Progress atomic.Uint64
	// RowsRead counts the block headers and evicted chunks that lookups have decoded.
	RowsRead atomic.Int64

	State
	// levelSeen and SecretSeen are copies of the feature level and cluster secret as of the last entry, for readers that do not hold Mu.
	levelSeen  atomic.Uint32
	SecretSeen atomic.Pointer[[]byte]
	indexSeen  atomic.Uint64 // copy of the applied index for readers that do not hold Mu: see AppliedSeen

	// The following fields describe the entry being applied.

	Applying bool
	Entry    []byte
	Effects  *proto.Effects
	Pos      uint32          // position of the next message among those of the log entry
	Session  proto.SessionID // client session of the running command
	// Origin is the command to which changes of keys are attributed. It is not replicated.
	Origin origin.Command
	// ScriptTime is set while the stream commands of a script are applied: see CommandTime.
	ScriptTime proto.Stamp
	// ExecBudget is the remaining reply size budget of the running transaction, or nil outside one.
	ExecBudget *proto.ReplyBudget
	// Fork is set in a scratch copy of a shard, on which a script runs its stream commands.
	Fork   *ForkReads
	RowBuf []byte // reused to encode rows

	LogBytes   atomic.Int64 // bytes of log applied since the last checkpoint
	DirtyBytes atomic.Int64 // estimated size of the next checkpoint's batch
	Reserve    atomic.Int64 // free bytes below which the node refuses publishes

	Failed  atomic.Pointer[Failure]
	failure chan struct{} // closed when Failed is set
	flushed chan struct{} // signalled when Pebble has flushed

	compactions compactions
	// readErrors maps a file to the time at which a failed read of it was last logged.
	readErrors sync.Map

	// SeeLaterRows makes reads see the rows of log entries that have not been replayed yet, against rule 16(a) of DESIGN.md. The crash
	// tests set it to show that they detect that bug.
	SeeLaterRows bool
}

// New returns a store with no database open.
func New(c Config) *Store {
	st := new(Store).Init(c)
	st.Reads = pack.NewGate()
	st.ResetSpill()
	return st
}

// Init is New for a fork, in the memory of a store that is no longer used.
func (st *Store) Init(c Config) *Store {
	*st = Store{Config: c, Layout: keyLayout{c.Shard}, failure: make(chan struct{}), flushed: make(chan struct{}, 1)}
	return st
}

// Key returns the key of a row.
func (st *Store) Key(kind byte, parts ...uint64) []byte { return st.Layout.Key(kind, parts...) }

// CurrentLevel returns the feature level as of the last entry. It takes no lock.
func (st *Store) CurrentLevel() uint32 { return st.levelSeen.Load() }

// DurableMeta returns the log position of the durable checkpoint, or the zero Meta if there is none. It takes no lock.
func (st *Store) DurableMeta() proto.Meta {
	if s := st.Durable.Load(); s != nil {
		return s.Meta()
	}
	return proto.Meta{}
}

// ForkReads records what the result of a script's stream command depends on, apart from the versions of topics and groups.
type ForkReads struct {
	Now int64 // cluster time of the command
	// Values lists the command's keys that hold a non-stream type.
	Values []string
	// Until is the cluster time at which the result may become invalid, because a message that it used expires or runs out of deliveries.
	Until int64
	// Observed counts the pending entries that the command has looked at.
	Observed int
}

// DependOn lowers Until to cluster time at, because the result of the script's running command may change then.
func (f *ForkReads) DependOn(at int64) {
	if at > f.Now {
		f.Until = min(f.Until, at)
	}
}

// WriteBufferBytes returns the sizes of the keyspace's write buffer at which a checkpoint is due, and at
// which Apply waits for one. A larger buffer needs fewer compactions, but a checkpoint holds it three times:
// frozen, as a batch, and as the next buffer.
func WriteBufferBytes(cacheBytes int64) (due, full int64) {
	return min(max(cacheBytes/4, 16<<20), 64<<20), min(max(cacheBytes/2, 32<<20), 96<<20)
}

// ResidentSlots returns Config.ResidentSlots for a cache size. With their timers, that many messages take a quarter of it.
func ResidentSlots(cacheBytes int64) int { return int(max(cacheBytes/4/slotBytes, 1<<15)) }

// ChunkOverhead is the fixed memory cost of an in-memory chunk of unacknowledged messages, expressed as a number of messages.
const ChunkOverhead = 4

// A chunk of unacknowledged messages covers 1<<ChunkShift consecutive offsets, like a chunk of removal marks. From feature level 3 it
// covers only 1<<PageShift, because chunks are the unit of paging and each retry that comes due out of order reads and writes one.
const (
	ChunkShift = 12
	ChunkMask  = 1<<ChunkShift - 1
	PageShift  = 9
)

// The minimum intervals between a durable checkpoint and one made to reclaim space, in milliseconds of cluster time.
const (
	// ReclaimEvery is the interval for checkpoints that are made only to delete or compact payload files.
	ReclaimEvery = 10_000
	// ReclaimRowsEvery is the interval for checkpoints that delete the rows of delayed messages and of large messages after they expire.
	// It is longer than ReclaimEvery because nothing tracks how much space those rows take.
	ReclaimRowsEvery = 30_000
	// ReclaimPressureEvery is the interval under disk pressure, when checkpoints are made unconditionally.
	ReclaimPressureEvery = 4_000
)
