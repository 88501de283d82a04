package keyspace

import (
	"cmp"
	"encoding/binary"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/document"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
)

// State is the store.StatePart for the Valkey keyspace from feature level 3: the rows of engine/kv. Every key has a header row,
// including topics. Below that level it is empty, and level2.go implements the keyspace.
type State struct {
	Store     *store.Store
	Documents *document.Tables
	Topics    *topic.Set
	Groups    *group.Set
	Uploads   *upload.Set
	// Streams updates a topic after engine/kv has changed its key's header row. engine.Open sets it.
	Streams kv.Streams

	Rows   *rowbuf.Buffer
	caches caches
	// Frozen is the write buffer that Save handed to the running checkpoint.
	Frozen    *rowbuf.Frozen
	Sweeper   kv.Sweeper
	deletions deletions
	// onChange holds the method value of KeyChanged, so that it is allocated only once.
	onChange func(db int, key []byte, kind kv.Kind)
	// onExpired keeps an expiry from being attributed to the command that came upon it.
	onExpired func()
	// Mirroring is set while a topic is updated to match a change that engine/kv made to its key's header row.
	Mirroring bool
	// Buffered is the size of the write buffer after the last entry, for callers without Mu.
	Buffered atomic.Int64
	// Overfull is set when Apply has to wait for a checkpoint.
	Overfull atomic.Bool
	// LargeRead is held during a read on a snapshot of the rows. It is locked before DBMu.
	LargeRead sync.Mutex
	// Halt lists the client sessions whose commands are returned to the leader unapplied. It is replicated, from feature level 4 on.
	Halt Halt
	// BusyMarks counts the "busy" notices (Fence.Busy) applied on this node. The leader logs them while it runs long transactions, so that
	// waiting commands do not time out.
	BusyMarks atomic.Uint64
	// longStep is set between BeginLongStep and the end of that entry.
	longStep atomic.Bool
	// queries counts read-only commands. It varies the seed for random reads such as SRANDMEMBER, and is not replicated.
	queries   atomic.Uint64
	Compactor keyspaceCompactor

	// Budget accumulates the work done by the key commands of the log entry being applied. Meter is the work budget of the running command;
	// if it is nil, the fixed limits of feature level 3 apply.
	Budget kv.Budget
	Meter  *kv.Budget
	// RowBytesExempt is the number of bytes that the log entry had written before the running transaction began. They do not count against
	// that transaction's write budget.
	RowBytesExempt int

	// Expiries orders topics, and the strings below feature level 3, by expiry time.
	Expiries order.Timers
	ByExpiry map[uint64]string // current name by unique key number, for keys with an expiry
	Expired  uint64            // number of keys that have expired since the engine was opened

	memoryKeys
}

// Reset starts an empty write buffer over the open database, and forgets the keys in memory.
func (ks *State) Reset() {
	ks.Rows = rowbuf.New(ks.Store.DB, ks.Store.Key(store.RowKeyspace), ks.cacheBytes(), ks.Store.CheckRead)
	ks.caches.rows.Store(ks.Rows)
	ks.Frozen, ks.Sweeper, ks.onChange, ks.Halt = nil, kv.Sweeper{}, ks.KeyChanged, Halt{}
	ks.deletions, ks.onExpired = deletions{}, func() { ks.Store.Origin = origin.Command{} }
	ks.Measure()
	ks.ByExpiry, ks.Expiries = make(map[uint64]string), nil
	ks.memoryKeys = memoryKeys{Strings: make(map[string]*StringKey)}
}

// splicedMax limits how many large transactions the write buffer may hold as separate layers before Apply waits for a checkpoint, because
// every read searches each layer.
const splicedMax = 8

// Measure updates Buffered, the write buffer's size, and Overfull, which makes Apply wait for a checkpoint. One large transaction may
// exceed BufferBytes by itself, so its size counts towards that limit only once the buffer holds a second one.
func (ks *State) Measure() {
	deltas, counted := ks.Rows.Spliced()
	all := ks.Rows.Bytes()
	if deltas > 1 {
		counted = all
	}
	ks.Buffered.Store(all)
	ks.Overfull.Store(deltas > splicedMax || counted >= ks.Store.Config.BufferBytes)
	ks.shareCaches()
}

// BeginLongStep notes that the entry being applied takes long. No busy notice can be applied meanwhile.
func (ks *State) BeginLongStep() { ks.longStep.Store(true) }

// EndStep notes that an entry has been applied.
func (ks *State) EndStep() { ks.longStep.Store(false) }

// Busy returns BusyMarks, which during a long step rises with every call.
func (ks *State) Busy() uint64 {
	if ks.longStep.Load() {
		return ks.BusyMarks.Add(1)
	}
	return ks.BusyMarks.Load()
}

// Load reads the rolling hash of the last checkpoint, and from feature level 4 the halted client sessions and the staged transaction.
// From level 5 it also reads the record of deletions.
func (ks *State) Load(scan store.ScanFunc) error {
	return scan(store.RowKeyspaceHash, func(_, row []byte) error {
		r := store.ReadRow(store.RowKeyspaceHash, row)
		ks.Rows.Hash = r.Uint64()
		if ks.Store.Level < feature.Level4 {
			return r.Err()
		}
		upload := r.Uvarint()
		ks.Halt = parseHalt(&r.Reader)
		if ks.Store.Level >= feature.Level5 {
			ks.deletions.parseSummary(&r.Reader)
		}
		if err := cmp.Or(r.Err(), ks.deletions.load(scan)); err != nil {
			return err
		}
		return ks.Uploads.LoadStagedRows(upload)
	})
}

// Save hands the write buffer's current contents to the checkpoint, which encodes them after it has released Mu.
func (ks *State) Save(w *store.CheckpointWriter) {
	if ks.format().hasRows() {
		w.Put(ks.AppendHash([]byte{store.RowVersion}), store.RowKeyspaceHash)
	}
	ks.deletions.save(w)
	if ks.Rows.Bytes() > 0 {
		ks.Compactor.settled.Store(false)
	}
	ks.Frozen = ks.Rows.Freeze()
	ks.Measure()
}

// AppendHash appends the keyspace's state for the state hash. It uses a rolling hash of all writes instead of reading the rows.
func (ks *State) AppendHash(b []byte) []byte {
	if !ks.format().hasRows() {
		return b
	}
	b = binary.LittleEndian.AppendUint64(b, ks.Rows.Hash)
	if ks.Store.Level < feature.Level4 {
		return b
	}
	b = ks.Halt.append(binary.AppendUvarint(b, ks.Uploads.Staged.Upload))
	if ks.Store.Level < feature.Level5 {
		return b
	}
	return ks.deletions.appendSummary(b)
}

// At returns a view of Valkey database db at a cluster time. Mu is held, exclusively if anything is to change.
func (ks *State) At(db int, now int64) *kv.Keyspace { return ks.Fill(new(kv.Keyspace), db, now) }

// Fill is At for a caller that reuses k.
func (ks *State) Fill(k *kv.Keyspace, db int, now int64) *kv.Keyspace {
	var seed [24]byte
	binary.LittleEndian.PutUint64(seed[0:], ks.Store.Chain)
	binary.LittleEndian.PutUint64(seed[8:], ks.Rows.Hash)
	if !ks.Store.Applying {
		binary.LittleEndian.PutUint64(seed[16:], ks.queries.Add(1))
	}
	var seals kv.Seals
	if ks.Documents.Seals() > 0 {
		seals = ks
	}
	*k = kv.Keyspace{Rows: ks.Rows, Streams: ks.Streams, Seals: seals, Sweeper: &ks.Sweeper, OnChange: ks.onChange, OnExpired: ks.onExpired, Level: ks.Store.Level,
		DB: db, Now: ks.Store.KeyTime(now), Wall: ks.Store.KeyWall(proto.Stamp{Cluster: now, Wall: ks.Store.WallAt(now)}),
		Version: ks.Store.Index, Seed: xxhash.Sum64(seed[:]), Room: replyBytes}
	return k
}

// Writer returns the keyspace as of the entry being applied.
func (ks *State) Writer() *kv.Keyspace {
	k := ks.At(0, ks.Store.Stamp.Cluster)
	k.Events, k.EventSink = ks.Events(), ks
	return k
}

// Stat returns the metadata of a key, whose name includes its database.
func (ks *State) Stat(name string, now int64) kv.Stat {
	s, err := ks.At(0, now).Stat(store.KeyOf(name))
	store.MustRead(err)
	return s
}

// KeyChanged reports a change of a key's header row to WATCH and in the Effects.
func (ks *State) KeyChanged(db int, key []byte, kind kv.Kind) {
	name := kv.Qualify(db, key)
	ks.Store.NoteKey(name)
	if kind == kv.KindNone {
		ks.Store.Gone[store.AbsentBucket(name)] = ks.Store.Index
		if ks.Store.Level >= feature.Level5 {
			ks.deletions.add(kv.Key{DB: db, Name: key}.Hash(), ks.Store.Index)
		}
	}
}

// versionOf is Version for a key that is not a live topic.
func (ks *State) versionOf(name string, s kv.Stat) uint64 {
	switch {
	case s.Lapsed:
		return s.Version | proto.LapsedVersion
	case s.Kind == kv.KindNone:
		return ks.Store.Gone[store.AbsentBucket(name)]
	}
	return s.Version
}

// replyBytes bounds a reply that is made under the engine's lock. It holds the longest string of feature level 3.
const replyBytes = kv.StringBytesMax + 64<<10
