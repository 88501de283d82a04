package engine

import (
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/rowbuf"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// keyspaceState is the statePart for the Valkey keyspace from feature level 3: the rows of internal/kv. Every key has a header row,
// including topics. Below that level it is empty, and stream_keys.go implements the keyspace.
type keyspaceState struct {
	owner *Engine
	rows  *rowbuf.Buffer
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
	// largeRead is held during a read on a snapshot of the rows. It is locked before Engine.dbMu.
	largeRead sync.Mutex
	// halt and staged are replicated, from feature level 4 on.
	halt   halt
	staged stagedRows
	// busyMarks is what Engine.BusyMarks returns.
	busyMarks atomic.Uint64
	// queries counts reads, to vary the seed of random reads, which are not replicated.
	queries atomic.Uint64
}

// bufferBytes is the size of the write buffer at which Apply waits for a checkpoint. NeedsCheckpoint asks for one much earlier.
const bufferBytes = 96 << 20

func (s *keyspaceState) reset() {
	e := s.owner
	s.rows = rowbuf.New(e.db, e.keys.key(rowKeyspace), int(e.o.CacheBytes/8))
	s.frozen, s.sweeper, s.onChange = nil, kv.Sweeper{}, e.keyChanged
	s.halt, s.staged = halt{}, stagedRows{}
	s.measure()
}

// measure updates buffered and overfull. One transaction's delta may exceed bufferBytes by itself, so only a second delta makes Apply
// wait.
func (s *keyspaceState) measure() {
	deltas, since := s.rows.Spliced()
	s.buffered.Store(s.rows.Bytes())
	s.overfull.Store(deltas > 1 || since >= s.owner.o.bufferBytes)
}

func (s *keyspaceState) load(scan scanFunc) error {
	return scan(rowKeyspaceHash, func(_, row []byte) error {
		r := newReader(row)
		if v := r.Byte(); v != rowVersion {
			return rowError(rowKeyspaceHash, v)
		}
		if s.rows.Hash = r.Uint64(); s.owner.level < feature.Level4 {
			return r.Err()
		}
		upload := r.Uvarint()
		if s.halt = parseHalt(&r); r.Err() != nil {
			return r.Err()
		}
		return s.staged.load(s.owner, upload)
	})
}

// save only freezes the write buffer. The checkpoint encodes it after it has released Engine.mu.
func (s *keyspaceState) save(w *checkpointWriter) {
	if w.state.level >= levelThree {
		w.put(s.appendHash([]byte{rowVersion}), rowKeyspaceHash)
	}
	if s.rows.Bytes() > 0 {
		s.owner.compactor.settled.Store(false)
	}
	s.frozen = s.rows.Freeze()
	s.measure()
}

func (s *keyspaceState) appendHash(b []byte) []byte {
	if s.owner.level < levelThree {
		return b
	}
	if b = binary.LittleEndian.AppendUint64(b, s.rows.Hash); s.owner.level < feature.Level4 {
		return b
	}
	return s.halt.append(binary.AppendUvarint(b, s.staged.upload))
}

// keyspaceAt returns a database at a cluster time. mu is held, exclusively if anything is to change.
func (e *Engine) keyspaceAt(db int, now int64) *kv.Keyspace {
	var seed [24]byte
	binary.LittleEndian.PutUint64(seed[0:], e.chain)
	binary.LittleEndian.PutUint64(seed[8:], e.rows.Hash)
	if !e.applying {
		binary.LittleEndian.PutUint64(seed[16:], e.queries.Add(1))
	}
	return &kv.Keyspace{Rows: e.rows, Streams: (*topicMirror)(e), Sweeper: &e.sweeper, OnChange: e.onChange, Level: e.level,
		DB: db, Now: now, Wall: e.stamp.Wall + now - e.stamp.Cluster, Version: e.index, Seed: xxhash.Sum64(seed[:]), Room: replyBytes}
}

// writer returns the keyspace as of the entry being applied.
func (e *Engine) writer() *kv.Keyspace { return e.keyspaceAt(0, e.stamp.Cluster) }

// keyOf returns the key that a qualified name stands for.
func keyOf(name string) kv.Key {
	db, key := kv.Split(name)
	return kv.Key{DB: db, Name: []byte(key)}
}

// mustRead panics with a pageFault, which stops the engine, if reading the keyspace failed.
func mustRead(err error) {
	if err != nil {
		panic(pageFault{err})
	}
}

// stat looks a qualified name up in the rows.
func (e *Engine) stat(name string, now int64) kv.Stat {
	s, err := e.keyspaceAt(0, now).Stat(keyOf(name))
	mustRead(err)
	return s
}

// holdsValue reports whether a key that is not a topic exists.
func (e *Engine) holdsValue(name string, now int64) bool {
	if e.level < levelThree {
		return e.stringAt(name, now) != nil
	}
	if e.fork != nil {
		return slices.Contains(e.fork.values, name)
	}
	if e.mirroring { // the command that changes the header has checked the type
		return false
	}
	kind := e.stat(name, now).Kind
	return kind != kv.KindNone && kind != kv.KindStream
}

// keyChanged reports a changed header to WATCH and in the Effects.
func (e *Engine) keyChanged(db int, key []byte, kind kv.Kind) {
	name := kv.Qualify(db, key)
	e.noteKey(name)
	if kind == kv.KindNone {
		e.gone[goneSlot(name)] = e.index
	}
}

// lapsedVersion is a bit set in the version of a key that has expired but is still stored. It makes that version differ from those
// before the expiry and after the deletion.
const lapsedVersion = 1 << 63

// versionOf is Engine.version for a key that is not a live topic.
func (e *Engine) versionOf(name string, s kv.Stat) uint64 {
	switch {
	case s.Lapsed:
		return s.Version | lapsedVersion
	case s.Kind == kv.KindNone:
		return e.gone[goneSlot(name)]
	}
	return s.Version
}

// sweepKeys deletes expired keys. The bound grows with the entry, so that deletion keeps up with entries that create many keys.
func (e *Engine) sweepKeys() {
	if e.level < levelThree || e.sweeper.Next() > e.stamp.Cluster {
		return
	}
	n, err := e.writer().Sweep(limits.ExpirePerEntryMax + len(e.entry)/32)
	mustRead(err)
	e.expired += uint64(n)
}

// migrateKeys moves the keyspace of feature level 2 into the rows. Keys keep their versions, so a WATCH survives.
func (e *Engine) migrateKeys() {
	k := e.writer()
	k.OnChange = nil
	for _, name := range sortedKeys(e.strings) {
		s := e.strings[name]
		k.Version = s.changed
		mustRead(k.PutString(kv.Key{Name: []byte(name)}, s.value, kv.Expiry{At: s.expireAt, Wall: s.expireWall}))
		delete(e.byExpiry, s.inc)
		e.removedStrings = append(e.removedStrings, s.inc)
	}
	e.strings, e.stringBytes, e.scanList = make(map[string]*stringKey), 0, nil
	k.Version = e.index
	e.topics = make(map[string]*topic, len(e.byInc))
	for _, inc := range sortedKeys(e.byInc) {
		t := e.byInc[inc]
		mustRead(k.PutStream(kv.Key{Name: []byte(t.name)}, kv.Expiry{At: t.expireAt, Wall: t.expireWall}))
		if kv.Qualified(t.name) { // the name would be mistaken for a key of another database
			e.wakeParked(t)
			t.name, t.dirty = kv.Qualify(0, t.name), true
			e.expires(t.inc, t.name, t.expireAt)
		}
		e.topics[t.name] = t
	}
}
