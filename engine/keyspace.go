package engine

import (
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/rowbuf"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/engine/internal/upload"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// keyspaceState is the StatePart for the Valkey keyspace from feature level 3: the rows of internal/kv. Every key has a header row,
// including topics. Below that level it is empty, and stream_keys.go implements the keyspace.
type keyspaceState struct {
	*store.Store
	Topics  *topic.Set
	Groups  *group.Set
	Uploads *upload.Set
	// streams updates a topic after internal/kv has changed its header. Open sets it.
	streams kv.Streams

	rows *rowbuf.Buffer
	// frozen is the write buffer that save handed to the running checkpoint.
	frozen  *rowbuf.Frozen
	sweeper kv.Sweeper
	// onChange is Engine.keyChanged, bound once.
	onChange func(db int, key []byte, kind kv.Kind)
	// mirroring is set while a topic is updated to match a change that internal/kv made to its header.
	mirroring bool
	// buffered is the size of the write buffer after the last entry, for callers without Engine.mu.
	buffered atomic.Int64
	// overfull is set when Apply has to wait for a checkpoint.
	overfull atomic.Bool
	// largeRead is held during a read on a snapshot of the rows. It is locked before Engine.DBMu.
	largeRead sync.Mutex
	// halt is replicated, from feature level 4 on.
	halt halt
	// busyMarks is what Engine.BusyMarks returns.
	busyMarks atomic.Uint64
	// queries counts reads, to vary the seed of random reads, which are not replicated.
	queries   atomic.Uint64
	compactor keyspaceCompactor

	// budget sums the work on keys of the entry being applied. meter is the budget of the running command, nil for the limits of feature level 3.
	budget kv.Budget
	meter  *kv.Budget
	// rowBytesExempt is the number of bytes that the entry had written before the running transaction began.
	rowBytesExempt int

	// expiries orders topics, and the strings below feature level 3, by expiry time.
	expiries order.Timers
	byExpiry map[uint64]string // incarnation -> current name, for keys with an expiry
	expired  uint64            // number of keys that have expired since the engine was opened

	// strings holds the string keys below feature level 3.
	strings        map[string]*stringKey
	stringBytes    int64
	removedStrings []uint64
	// scanMu guards scanList, the cached list of all keys for SCAN below feature level 3, and scanVersion, the version that it reflects.
	scanMu      sync.Mutex
	scanList    []keyName
	scanVersion uint64
}

func (ks *keyspaceState) Reset() {
	ks.rows = rowbuf.New(ks.DB, ks.Key(store.RowKeyspace), int(ks.Config.CacheBytes/8))
	ks.frozen, ks.sweeper, ks.onChange, ks.halt = nil, kv.Sweeper{}, ks.keyChanged, halt{}
	ks.measure()
	ks.resetKeys()
}

// measure updates buffered and overfull. One transaction's delta may exceed bufferBytes by itself, so only a second delta makes Apply
// wait.
func (ks *keyspaceState) measure() {
	deltas, since := ks.rows.Spliced()
	ks.buffered.Store(ks.rows.Bytes())
	ks.overfull.Store(deltas > 1 || since >= ks.Config.BufferBytes)
}

func (ks *keyspaceState) Load(scan store.ScanFunc) error {
	return scan(store.RowKeyspaceHash, func(_, row []byte) error {
		r := proto.NewReader(row)
		if v := r.Byte(); v != store.RowVersion {
			return store.RowError(store.RowKeyspaceHash, v)
		}
		if ks.rows.Hash = r.Uint64(); ks.Level < feature.Level4 {
			return r.Err()
		}
		upload := r.Uvarint()
		if ks.halt = parseHalt(&r); r.Err() != nil {
			return r.Err()
		}
		return ks.Uploads.LoadStagedRows(upload)
	})
}

// Save only freezes the write buffer. The checkpoint encodes it after it has released Engine.mu.
func (ks *keyspaceState) Save(w *store.CheckpointWriter) {
	if w.State.Level >= feature.Level3 {
		w.Put(ks.AppendHash([]byte{store.RowVersion}), store.RowKeyspaceHash)
	}
	if ks.rows.Bytes() > 0 {
		ks.compactor.settled.Store(false)
	}
	ks.frozen = ks.rows.Freeze()
	ks.measure()
}

func (ks *keyspaceState) AppendHash(b []byte) []byte {
	if ks.Level < feature.Level3 {
		return b
	}
	if b = binary.LittleEndian.AppendUint64(b, ks.rows.Hash); ks.Level < feature.Level4 {
		return b
	}
	return ks.halt.append(binary.AppendUvarint(b, ks.Uploads.Staged.Upload))
}

// keyspaceAt returns a database at a cluster time. mu is held, exclusively if anything is to change.
func (ks *keyspaceState) keyspaceAt(db int, now int64) *kv.Keyspace {
	var seed [24]byte
	binary.LittleEndian.PutUint64(seed[0:], ks.Chain)
	binary.LittleEndian.PutUint64(seed[8:], ks.rows.Hash)
	if !ks.Applying {
		binary.LittleEndian.PutUint64(seed[16:], ks.queries.Add(1))
	}
	return &kv.Keyspace{Rows: ks.rows, Streams: ks.streams, Sweeper: &ks.sweeper, OnChange: ks.onChange, Level: ks.Level,
		DB: db, Now: now, Wall: ks.Stamp.Wall + now - ks.Stamp.Cluster, Version: ks.Index, Seed: xxhash.Sum64(seed[:]), Room: replyBytes}
}

// writer returns the keyspace as of the entry being applied.
func (ks *keyspaceState) writer() *kv.Keyspace { return ks.keyspaceAt(0, ks.Stamp.Cluster) }

// stat looks a qualified name up in the rows.
func (ks *keyspaceState) stat(name string, now int64) kv.Stat {
	s, err := ks.keyspaceAt(0, now).Stat(store.KeyOf(name))
	store.MustRead(err)
	return s
}

// holdsValue reports whether a key that is not a topic exists.
func (ks *keyspaceState) holdsValue(name string, now int64) bool {
	if ks.Level < feature.Level3 {
		return ks.stringAt(name, now) != nil
	}
	if ks.Fork != nil {
		return slices.Contains(ks.Fork.Values, name)
	}
	if ks.mirroring { // the command that changes the header has checked the type
		return false
	}
	kind := ks.stat(name, now).Kind
	return kind != kv.KindNone && kind != kv.KindStream
}

// keyChanged reports a changed header to WATCH and in the Effects.
func (ks *keyspaceState) keyChanged(db int, key []byte, kind kv.Kind) {
	name := kv.Qualify(db, key)
	ks.NoteKey(name)
	if kind == kv.KindNone {
		ks.Gone[store.AbsentBucket(name)] = ks.Index
	}
}

// versionOf is Engine.version for a key that is not a live topic.
func (ks *keyspaceState) versionOf(name string, s kv.Stat) uint64 {
	switch {
	case s.Lapsed:
		return s.Version | proto.LapsedVersion
	case s.Kind == kv.KindNone:
		return ks.Gone[store.AbsentBucket(name)]
	}
	return s.Version
}

// sweepKeys deletes expired keys. The bound grows with the entry, so that deletion keeps up with entries that create many keys.
func (ks *keyspaceState) sweepKeys() {
	if ks.Level < feature.Level3 || ks.sweeper.Next() > ks.Stamp.Cluster {
		return
	}
	n, err := ks.writer().Sweep(limits.ExpirePerEntryMax + len(ks.Entry)/32)
	store.MustRead(err)
	ks.expired += uint64(n)
}

// migrateKeys moves the keyspace of feature level 2 into the rows. Keys keep their versions, so a WATCH survives.
func (ks *keyspaceState) migrateKeys() {
	k := ks.writer()
	k.OnChange = nil
	for _, name := range order.SortedKeys(ks.strings) {
		s := ks.strings[name]
		k.Version = s.changed
		store.MustRead(k.PutString(kv.Key{Name: []byte(name)}, s.value, kv.Expiry{At: s.expireAt, Wall: s.expireWall}))
		delete(ks.byExpiry, s.inc)
		ks.removedStrings = append(ks.removedStrings, s.inc)
	}
	ks.strings, ks.stringBytes, ks.scanList = make(map[string]*stringKey), 0, nil
	k.Version = ks.Index
	ks.Topics.ByName = make(map[string]*topic.Topic, len(ks.Topics.ByInc))
	for _, inc := range order.SortedKeys(ks.Topics.ByInc) {
		t := ks.Topics.ByInc[inc]
		store.MustRead(k.PutStream(kv.Key{Name: []byte(t.Name)}, kv.Expiry{At: t.ExpireAt, Wall: t.ExpireWall}))
		if kv.Qualified(t.Name) { // the name would be mistaken for a key of another database
			ks.Groups.WakeAllWaiters(t)
			t.Name, t.Dirty = kv.Qualify(0, t.Name), true
			ks.scheduleExpiry(t.Inc, t.Name, t.ExpireAt)
		}
		ks.Topics.ByName[t.Name] = t
	}
}
