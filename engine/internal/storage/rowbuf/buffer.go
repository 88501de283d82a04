// Package rowbuf stores the rows of the Valkey keyspace: a write buffer and a cache above one key range of Pebble.
//
// Only a checkpoint writes to that range, so after a crash Pebble holds the rows as of the last checkpoint and the log rebuilds
// the buffer. A checkpoint calls Freeze, Frozen.WriteTo and, once its batch is committed, Release. WriteTo also writes the
// rows through to the cache. No read can notice that, because the frozen changes hide those rows until Release.
package rowbuf

import (
	"encoding/binary"
	"slices"
	"sort"
	"strings"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/codec"
)

// Buffer implements kv.Rows. Reads may run concurrently with each other and with Frozen.WriteTo; all else needs exclusive access.
type Buffer struct {
	db    lsm.DB
	store *store
	// active receives the writes. Reads fall through to layers (ordered oldest first) and then to store. frozen is the number of layers,
	// from the oldest, that a checkpoint is writing.
	active *kv.Overlay
	layers []layer
	frozen int
	// freezes counts the calls of Freeze.
	freezes uint64
	// Hash is a rolling hash of all writes in their order. The owner stores it with each checkpoint.
	Hash uint64
}

// layer is a set of changes above a base: a kv.Overlay or a large transaction's encoded rows.
type layer interface {
	kv.RowReader
	Changes(visit func(key string, value []byte) bool)
	Dropped() []string
	Bytes() int
	EncodedBytes(overhead int) int
	View(base kv.RowReader) kv.RowReader
	SetBase(base kv.RowReader)
}

// New returns an empty buffer above the rows of db that begin with prefix. It caches up to cacheBytes of them,
// and reports read errors to failed.
func New(db lsm.DB, prefix []byte, cacheBytes int64, failed func(error)) *Buffer {
	s := &store{source: db, prefix: slices.Clip(prefix), cache: newCache(cacheBytes), failed: failed}
	if db != nil {
		s.loadIfNew(db)
	}
	return &Buffer{db: db, store: s, active: kv.NewOverlay(s)}
}

// Close releases the buffer's iterators on the database, which can then be closed.
func (b *Buffer) Close() {
	b.store.prefetched.Wait()
	b.store.closeIter()
}

// CacheBytes returns the memory of the cache, and what it may need once the buffered changes are in it.
func (b *Buffer) CacheBytes() (used, wanted int64) {
	used = b.store.cache.bytes.Load()
	wanted = used + used/4 + b.Bytes()
	for _, layer := range b.layers[:b.frozen] {
		wanted += int64(layer.Bytes())
	}
	return used, wanted
}

// LimitCache changes the cache's limit, up to that of New. The next checkpoint evicts any excess.
func (b *Buffer) LimitCache(bytes int64) { b.store.cache.limit.Store(bytes) }

// ShrinkCache is LimitCache that evicts at once. It needs no lock.
func (b *Buffer) ShrinkCache(bytes int64) { b.store.cache.shrink(bytes) }

// CachedBytes returns the memory of the cache. It needs no lock.
func (b *Buffer) CachedBytes() int64 { return b.store.cache.bytes.Load() }

// Get implements kv.Rows.
func (b *Buffer) Get(key []byte) ([]byte, bool, error) { return b.active.Get(key) }

// Scan implements kv.Rows.
func (b *Buffer) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return b.active.Scan(from, to, visit)
}

// Step implements kv.Rows.
func (b *Buffer) Step(from, to []byte, skips *kv.Skips, visit func(key, value []byte) bool) ([]byte, error) {
	return b.active.Step(from, to, skips, visit)
}

// Set implements kv.Rows.
func (b *Buffer) Set(key, value []byte) {
	b.note(key, xxhash.Sum64(value))
	b.active.Set(key, value)
}

// Delete implements kv.Rows.
func (b *Buffer) Delete(key []byte) {
	b.note(key, 0)
	b.active.Delete(key)
}

// Drop implements kv.Rows.
func (b *Buffer) Drop(prefix []byte) {
	b.note(prefix, 1)
	b.active.Drop(prefix)
}

func (b *Buffer) note(key []byte, change uint64) {
	var link [24]byte
	binary.LittleEndian.PutUint64(link[0:], b.Hash)
	binary.LittleEndian.PutUint64(link[8:], xxhash.Sum64(key))
	binary.LittleEndian.PutUint64(link[16:], change)
	b.Hash = xxhash.Sum64(link[:])
}

// Bytes returns the approximate memory of the changes since the last Freeze.
func (b *Buffer) Bytes() int64 {
	n := b.active.Bytes()
	for _, layer := range b.layers[b.frozen:] {
		n += layer.Bytes()
	}
	return int64(n)
}

// Splice applies a large transaction's changed rows in constant time, by adding them as a layer until the next checkpoint. hash is the hash
// of their contents.
func (b *Buffer) Splice(s *Staged, hash uint64) {
	b.note(nil, hash)
	delta := &spliced{s, b.active}
	b.layers = append(b.layers, b.active, delta)
	b.active = kv.NewOverlay(delta)
}

// Spliced returns how many large transactions were added to the buffer as layers since the last Freeze, and the approximate memory of the
// rows written after the last of them.
func (b *Buffer) Spliced() (deltas int, bytesSince int64) {
	return (len(b.layers) - b.frozen) / 2, int64(b.active.Bytes())
}

// Snapshot is a point-in-time view of the rows. Like the Buffer, it must not be read during a write.
type Snapshot struct {
	kv.RowReader
	stored lsm.Reader
	store  *store
	active *kv.Overlay
}

// snapshotCacheBytes is the size of a snapshot's cache for rows that are read repeatedly, such as a database's generation and the upper
// nodes of a tree.
const snapshotCacheBytes = 1 << 20

// Snapshot takes a snapshot in constant time. Only one may be open at a time.
func (b *Buffer) Snapshot() *Snapshot {
	s := &Snapshot{stored: b.db.NewSnapshot(), active: b.active}
	s.store = &store{source: s.stored, prefix: b.store.prefix, cache: newCache(snapshotCacheBytes), failed: b.store.failed}
	s.RowReader = &snapshotBase{s.store, b, b.freezes}
	b.active.Save()
	for _, layer := range b.layers {
		s.RowReader = layer.View(s.RowReader)
	}
	s.RowReader = b.active.View(s.RowReader)
	return s
}

// snapshotBase reads a snapshot's stored rows, through the buffer's cache until a later checkpoint changes that.
type snapshotBase struct {
	*store
	buffer  *Buffer
	freezes uint64
}

func (s *snapshotBase) Get(key []byte) ([]byte, bool, error) {
	if s.freezes == s.buffer.freezes {
		return s.buffer.store.Get(key)
	}
	return s.store.Get(key)
}

// Close releases the snapshot. It needs exclusive access to the Buffer.
func (s *Snapshot) Close() error {
	s.active.Forget()
	s.store.closeIter()
	return s.stored.Close()
}

// BeginEntry starts counting the bytes that a new log entry writes. Freeze is called only between log entries.
func (b *Buffer) BeginEntry() { b.active.Mark() }

// EntryBytes returns the approximate memory of the rows that the entry has written. Unlike Bytes, it is the same on every replica.
func (b *Buffer) EntryBytes() int { return b.active.SinceMark() }

// Each visits all rows in order, except dropped ones. No checkpoint may be in progress.
func (b *Buffer) Each(visit func(key, value []byte) error) (err error) {
	dropped := droppedIn(append(slices.Clip(b.layers), b.active))
	scanErr := b.Scan(nil, nil, func(key, value []byte) bool {
		if !cover(dropped, key) {
			err = visit(key, value)
		}
		return err == nil
	})
	if scanErr != nil {
		return scanErr
	}
	return err
}

// Freeze hands the changes so far to a checkpoint, in constant time. They stay readable.
func (b *Buffer) Freeze() *Frozen {
	b.freezes++
	b.layers = append(b.layers, b.active)
	b.active, b.frozen = kv.NewOverlay(b.active), len(b.layers)
	return &Frozen{store: b.store, layers: slices.Clone(b.layers)}
}

// Release frees the rows that Freeze handed to a checkpoint. Call it once Pebble has committed them.
func (b *Buffer) Release() {
	b.layers, b.frozen = slices.Delete(b.layers, 0, b.frozen), 0
	var lowest layer = b.active
	if len(b.layers) > 0 {
		lowest = b.layers[0]
	}
	lowest.SetBase(b.store)
	b.store.closeIter()
}

// Frozen is the changes that a checkpoint writes.
type Frozen struct {
	store  *store
	layers []layer
}

// pointDeletesMax is the size up to which a dropped prefix is deleted row by row. Many range deletions slow all reads down.
const pointDeletesMax = 64

// batchRowOverhead covers what a Pebble batch adds to a row, and leaves room for the checkpoint's later rows.
const batchRowOverhead = 16

// WriteTo adds the changes to a batch, which is not indexed, and to the cache.
func (f *Frozen) WriteTo(batch lsm.Batch) error {
	if err := f.store.load(min(f.store.misses.Swap(0)*loadBytesPerMiss, loadBytesMax)); err != nil {
		return err
	}
	// Pebble would grow the batch by doubling it, with copies that cannot be preempted.
	size := 0
	for _, layer := range f.layers {
		size += layer.EncodedBytes(batchRowOverhead)
	}
	var grant budget.Grant
	grant.Claim(budget.Buffer(size))
	repr := codec.Grow(batch.Repr(), size)
	grant.Release()
	if err := batch.SetRepr(repr); err != nil {
		return err
	}
	dropped := droppedIn(f.layers)
	row := slices.Clone(f.store.prefix)
	for _, layer := range f.layers {
		layer.Changes(func(key string, value []byte) bool {
			switch row = append(row[:len(f.store.prefix)], key...); {
			case cover(dropped, key):
				return true
			case value == nil:
				_ = batch.Delete(row, nil)
			default:
				_ = batch.Set(row, value, nil)
			}
			f.store.cache.update(row[len(f.store.prefix):], value)
			return true
		})
	}
	ranges, err := f.drop(batch, dropped)
	f.store.cache.trim(ranges)
	return err
}

// drop deletes the stored rows under the prefixes, and returns those that took a range deletion.
func (f *Frozen) drop(batch lsm.Batch, dropped prefixes) (ranges prefixes, err error) {
	if len(dropped) == 0 {
		return nil, nil
	}
	it, err := f.store.source.NewIter(nil)
	if err != nil {
		return nil, err
	}
	for _, prefix := range dropped {
		from := append(f.store.prefix, prefix...)
		to := kv.PrefixEnd(from)
		it.SetBounds(from, to)
		n := 0
		for it.First(); it.Valid() && n < pointDeletesMax; it.Next() {
			_ = batch.Delete(it.Key(), nil)
			f.store.cache.update(it.Key()[len(f.store.prefix):], nil)
			n++
		}
		if it.Error() != nil {
			break
		}
		if it.Valid() {
			_ = batch.DeleteRange(from, to, nil)
			ranges = append(ranges, prefix)
		}
	}
	return ranges, it.Close()
}

// prefixes is sorted, and no element begins with another.
type prefixes []string

func droppedIn(layers []layer) prefixes {
	var all []string
	for _, layer := range layers {
		all = append(all, layer.Dropped()...)
	}
	return outermost(all)
}

func outermost(all []string) prefixes {
	var out prefixes
	for _, p := range slices.Sorted(slices.Values(all)) {
		if len(out) == 0 || !strings.HasPrefix(p, out[len(out)-1]) {
			out = append(out, p)
		}
	}
	return out
}

// cover reports whether key begins with one of the prefixes.
func cover[K string | []byte](p prefixes, key K) bool {
	i := sort.Search(len(p), func(i int) bool { return p[i] > string(key) }) - 1
	return i >= 0 && len(key) >= len(p[i]) && string(key[:len(p[i])]) == p[i]
}
