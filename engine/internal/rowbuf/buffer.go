// Package rowbuf stores the rows of the Valkey keyspace: a write buffer in memory above one key range of Pebble.
//
// Only a checkpoint writes to that range, so after a crash Pebble holds the rows as of the last checkpoint and the log rebuilds
// the buffer. A checkpoint calls Freeze, Frozen.WriteTo and, once its batch is committed, Release.
package rowbuf

import (
	"encoding/binary"
	"slices"
	"sort"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/kv"
)

// Buffer implements kv.Rows. Reads may run concurrently with each other and with Frozen.WriteTo; all else needs exclusive access.
type Buffer struct {
	store *store
	// active takes the writes. Its base is the frozen overlay during a checkpoint, otherwise store.
	active *kv.Overlay
	// Hash is a rolling hash of all writes in their order. The owner stores it with each checkpoint.
	Hash uint64
}

// New returns an empty buffer above the rows of db that begin with prefix. It caches about cacheBytes of them.
func New(db *pebble.DB, prefix []byte, cacheBytes int) *Buffer {
	s := &store{db: db, prefix: slices.Clip(prefix), cache: cache{limit: cacheBytes / 2}}
	return &Buffer{store: s, active: kv.NewOverlay(s)}
}

// Get implements kv.Rows.
func (b *Buffer) Get(key []byte) ([]byte, bool, error) { return b.active.Get(key) }

// Scan implements kv.Rows.
func (b *Buffer) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return b.active.Scan(from, to, visit)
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
func (b *Buffer) Bytes() int64 { return int64(b.active.Bytes()) }

// BeginEntry starts the count of EntryBytes. Freeze is called only between entries.
func (b *Buffer) BeginEntry() { b.active.Mark() }

// EntryBytes returns the approximate memory of the rows that the entry has written. Unlike Bytes, it is the same on every replica.
func (b *Buffer) EntryBytes() int { return b.active.SinceMark() }

// Each visits all rows in order, except dropped ones. No checkpoint may be in progress.
func (b *Buffer) Each(visit func(key, value []byte) error) (err error) {
	dropped := outermost(b.active.Dropped())
	scanErr := b.Scan(nil, nil, func(key, value []byte) bool {
		if !dropped.cover(string(key)) {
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
	f := &Frozen{store: b.store, changes: b.active}
	b.active = kv.NewOverlay(f.changes)
	return f
}

// Release frees the frozen changes, which Pebble now has.
func (b *Buffer) Release() {
	b.active.SetBase(b.store)
	b.store.cache.clear()
}

// Frozen is the changes that a checkpoint writes.
type Frozen struct {
	store   *store
	changes *kv.Overlay
}

// pointDeletesMax is the size up to which a dropped prefix is deleted row by row. Many range deletions slow all reads down.
const pointDeletesMax = 64

// WriteTo adds the changes to a batch, which is not indexed.
func (f *Frozen) WriteTo(batch *pebble.Batch) error {
	dropped := outermost(f.changes.Dropped())
	row := slices.Clone(f.store.prefix)
	f.changes.Changes(func(key string, value []byte) {
		switch row = append(row[:len(f.store.prefix)], key...); {
		case dropped.cover(key):
		case value == nil:
			_ = batch.Delete(row, nil)
		default:
			_ = batch.Set(row, value, nil)
		}
	})
	if len(dropped) == 0 {
		return nil
	}
	it, err := f.store.db.NewIter(nil)
	if err != nil {
		return err
	}
	for _, prefix := range dropped {
		from := append(f.store.prefix, prefix...)
		to := kv.PrefixEnd(from)
		it.SetBounds(from, to)
		n := 0
		for it.First(); it.Valid() && n < pointDeletesMax; it.Next() {
			_ = batch.Delete(it.Key(), nil)
			n++
		}
		if it.Error() != nil {
			break
		}
		if it.Valid() {
			_ = batch.DeleteRange(from, to, nil)
		}
	}
	return it.Close()
}

// prefixes is sorted, and no element begins with another.
type prefixes []string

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
func (p prefixes) cover(key string) bool {
	i := sort.Search(len(p), func(i int) bool { return p[i] > key })
	return i > 0 && strings.HasPrefix(key, p[i-1])
}
