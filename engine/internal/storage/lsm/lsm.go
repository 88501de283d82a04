// Package lsm declares the parts of Pebble that the engine uses, as interfaces. The methods are Pebble's own.
//
// It exists for the build time. A package that can reach pebble.DB, Batch, Iterator or Options, even through private fields or an inlined
// function, compiles Pebble's generic code again. Use those types only inside functions that are not inlined.
package lsm

import (
	"cmp"
	"context"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// Reader is a database or a snapshot of one.
type Reader interface {
	Get(key []byte) ([]byte, io.Closer, error)
	NewIter(*pebble.IterOptions) (Iterator, error)
	Close() error
}

// Writer is a database or a batch.
type Writer interface {
	Set(key, value []byte, o *pebble.WriteOptions) error
	Merge(key, value []byte, o *pebble.WriteOptions) error
	Delete(key []byte, o *pebble.WriteOptions) error
	DeleteRange(from, to []byte, o *pebble.WriteOptions) error
}

// DB is a pebble.DB.
type DB interface {
	Reader
	Writer
	NewBatch() Batch
	NewBatchWithSize(size int) Batch
	NewSnapshot() Reader
	Flush() error
	AsyncFlush() (<-chan struct{}, error)
	Checkpoint(dir string, o ...pebble.CheckpointOption) error
	Compact(ctx context.Context, from, to []byte, parallel bool) error
	EstimateDiskUsage(from, to []byte) (uint64, error)
	FormatMajorVersion() pebble.FormatMajorVersion
	Metrics() *pebble.Metrics
}

// Batch is a pebble.Batch.
type Batch interface {
	Writer
	SetDeferred(keyLen, valueLen int) *pebble.DeferredBatchOp
	Count() uint32
	Empty() bool
	Len() int
	Repr() []byte
	SetRepr([]byte) error
	Reset()
	Commit(*pebble.WriteOptions) error
	Close() error
}

// Iterator is a pebble.Iterator.
type Iterator interface {
	First() bool
	Last() bool
	Next() bool
	Prev() bool
	SeekGE(key []byte) bool
	SeekPrefixGE(key []byte) bool
	SeekLT(key []byte) bool
	SeekGEWithLimit(key, limit []byte) pebble.IterValidityState
	NextWithLimit(limit []byte) pebble.IterValidityState
	Stats() pebble.IteratorStats
	SetBounds(from, to []byte)
	Valid() bool
	Key() []byte
	Value() []byte
	LazyValue() pebble.LazyValue
	ValueAndErr() ([]byte, error)
	Error() error
	Close() error
}

// Open is pebble.Open with a block cache that package headroom knows of.
func Open(dir string, o *pebble.Options) (DB, error) {
	o.Cache = pebble.NewCache(cmp.Or(o.CacheSize, cacheBytesMin))
	defer o.Cache.Unref()
	db, err := pebble.Open(dir, o)
	if err != nil {
		return nil, err
	}
	return &database{db, register(o.Cache, int64(o.MemTableSize), usesMalloc)}, nil
}

type database struct {
	*pebble.DB
	unregister func()
}

func (d database) Close() error {
	d.unregister()
	return d.DB.Close()
}

func (d database) NewBatch() Batch                 { return d.DB.NewBatch() }
func (d database) NewBatchWithSize(size int) Batch { return d.DB.NewBatchWithSize(size) }
func (d database) NewSnapshot() Reader             { return snapshot{d.DB.NewSnapshot()} }

func (d database) NewIter(o *pebble.IterOptions) (Iterator, error) { return newIter(d.DB, o) }

type snapshot struct{ *pebble.Snapshot }

func (s snapshot) NewIter(o *pebble.IterOptions) (Iterator, error) { return newIter(s.Snapshot, o) }

func newIter(r pebble.Reader, o *pebble.IterOptions) (Iterator, error) {
	it, err := r.NewIter(o)
	if err != nil {
		return nil, err
	}
	return it, nil
}
