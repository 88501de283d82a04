package store

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	sblock "github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/internal/sys/descriptors"
)

// storeFormat is the Pebble format that every release so far writes. Pebble upgrades a store irreversibly when it opens it with
// a newer format, and snapshots carry its files to other nodes, so raising this needs a feature level.
const storeFormat = pebble.FormatValueSeparation

// memTablesMax is the number of memtables at which Pebble stalls writes.
const memTablesMax = 4

// OpenMode is a set of options for OpenDB.
type OpenMode uint8

// The options of OpenDB.
const (
	ReadWrite OpenMode = 0
	ReadOnly  OpenMode = 1 << iota
	NoCompactions
	MustExist
)

// OpenDB opens the database in dir.
//
//go:noinline
func (st *Store) OpenDB(dir string, mode OpenMode) (lsm.DB, error) {
	return lsm.Open(dir, pebbleOptions(st, mode))
}

// ReaderOptions returns the options with which to read one of the store's tables.
//
//go:noinline
func ReaderOptions(st *Store) sstable.ReaderOptions {
	o := pebbleOptions(st, ReadOnly)
	o.EnsureDefaults()
	return o.MakeReaderOptions()
}

// pebbleOptions turns Pebble's own WAL off, because the Raft log is replayed instead. It is no method, so that Store does not reach
// pebble.Options: see package lsm.
func pebbleOptions(st *Store, mode OpenMode) *pebble.Options {
	writeBuffer, _ := WriteBufferBytes(st.Config.CacheBytes)
	o := &pebble.Options{
		FS:                          &blobFS{FS: FS{&reportingFS{FS: bufferedFS{&writebackFS{FS: st.Config.FS, writes: &st.Progress}}, st: st}}},
		ReadOnly:                    mode&ReadOnly != 0,
		ErrorIfNotExists:            mode&MustExist != 0,
		DisableAutomaticCompactions: mode&NoCompactions != 0,
		DisableWAL:                  true,
		FormatMajorVersion:          storeFormat,
		CacheSize:                   st.Config.CacheBytes,
		MaxOpenFiles:                descriptors.OfProcess().Tables(),
		MemTableSize:                uint64(st.Config.MemTableBytes),
		MemTableStopWritesThreshold: memTablesMax,
		L0CompactionThreshold:       12,              // six sublevels: random keys make each compaction rewrite the whole base level
		L0StopWritesThreshold:       math.MaxInt32,   // see AwaitCompactions
		LBaseMaxBytes:               4 * writeBuffer, // about what each compaction of level 0 adds to it
		BytesPerSync:                256 << 10,
		FlushDelayDeleteRange:       10 * time.Second,
		CompactionConcurrencyRange:  st.compactionConcurrency,
		Logger:                      pebbleLogger{st.Config.Logger.Named("pebble"), st},
	}
	// Store delayed payloads in blob files, so that compactions do not rewrite them. Compression is off, because its CPU cost per message
	// outweighs the disk space saved.
	o.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
		return pebble.ValueSeparationPolicy{Enabled: true, MinimumSize: 1 << 10, MaxBlobReferenceDepth: 10, RewriteMinimumAge: 30 * time.Second,
			TargetGarbageRatio: st.blobGarbageRatio()}
	}
	// Keep keyspace values inline in their tables, so that a read needs one block and Pebble can account for the space that deletions free.
	o.Experimental.SpanPolicyFunc = pebble.MakeStaticSpanPolicyFunc(bytes.Compare, pebble.KeyRange{Start: []byte{RowKeyspace}, End: []byte{RowKeyspace + 1}},
		pebble.SpanPolicy{ValueStoragePolicy: pebble.ValueStorageLowReadLatency})
	// Pebble compacts a table early if tombstones fill many of its blocks, because scans have to pass them. Judge a block by their number
	// alone, which the short keys of scanned rows reach. The long, random keys of finished jobs would each time rewrite a level.
	o.Experimental.NumDeletionsThreshold, o.Experimental.DeletionSizeRatioThreshold = 160, math.MaxFloat32
	for i := range o.Levels {
		o.Levels[i].Compression = func() *sstable.CompressionProfile { return sblock.NoCompression }
		o.TargetFileSizes[i] = max(16<<20, int64(2<<20)<<i) // a lookup is cheaper if its iterator stays in one table
		o.Levels[i].IndexBlockSize = 128 << 10              // spares most tables a second index level
		// Creating a Valkey key starts with a lookup that misses. A read-only store may be a repair's donor, and does without filters:
		// they are the largest blocks, and Pebble would search a damaged one for a flipped bit.
		if mode&ReadOnly == 0 {
			o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		}
	}
	o.EventListener = st.listener()
	return o
}

// pebbleLogger forwards Pebble's log messages. Pebble calls Fatalf on unrecoverable errors, such as a failed manifest write, and expects it
// not to return.
type pebbleLogger struct {
	l  hclog.Logger
	st *Store
}

// Infof implements pebble.Logger.
func (p pebbleLogger) Infof(format string, args ...any) {
	if p.l.IsTrace() {
		p.l.Trace(fmt.Sprintf(format, args...))
	}
}

// Errorf implements pebble.Logger.
func (p pebbleLogger) Errorf(format string, args ...any) { p.l.Error(fmt.Sprintf(format, args...)) }

// Fatalf implements pebble.Logger.
func (p pebbleLogger) Fatalf(format string, args ...any) {
	msg := fmt.Sprintf(format, args...)
	p.l.Error(msg)
	err := errors.New("engine: fatal store error: " + msg)
	p.st.Fail(err)
	if p.st.Config.Fatal != nil {
		p.st.Config.Fatal()
	}
	if strings.HasPrefix(msg, "MANIFEST ") {
		// Pebble holds its locks after a failed manifest write, so the store cannot be closed. Exit as after any other disk error.
		p.st.exit(err)
	}
	panic(err.Error()) // in a read, RecoverCorruption recovers it
}

// exit ends the process with the cause.
func (st *Store) exit(err error) {
	if st.Config.Fatal != nil {
		st.Config.Fatal()
	}
	time.AfterFunc(5*time.Second, func() { os.Exit(1) }) // nobody may be reading stderr
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

// AnyExpired reports whether an expiry index has a row that is due at now. It returns true on a read error, which the checkpoint then
// reports.
func (st *Store) AnyExpired(kind byte, now int64) bool {
	c := st.Cursor(st.Key(kind), st.Key(kind, uint64(now/ExpiryUnit)))
	defer c.Close(new(error))
	return c.First() || c.Err() != nil
}

// RowBytes estimates the disk space of a kind of rows. It undercounts values in blob files, which Pebble apportions by the size of their keys.
func (st *Store) RowBytes(kind byte) uint64 {
	bytes, _ := st.DB.EstimateDiskUsage(st.Key(kind), st.KeyEnd(kind)) // it fails only for an inverted range
	return bytes
}

// Flush waits until all committed batches are on disk, or the store fails.
func (st *Store) Flush() error {
	// A batch that exceeds the memtables starts a flush of its own. Until that ends, AsyncFlush would wait with Pebble's commit lock held,
	// and Apply behind it.
	for st.DB.Metrics().MemTable.Size >= uint64(memTablesMax*st.Config.MemTableBytes) {
		select {
		case <-st.flushed:
		case <-st.failure:
			return st.Err()
		}
	}
	done, err := st.DB.AsyncFlush()
	if err != nil {
		return fmt.Errorf("engine: flushing: %w", err)
	}
	select {
	case <-done:
		// Pebble retries a failed flush, so it may have failed before it succeeded. That failure is still fatal.
		return st.Err()
	case <-st.failure:
		return st.Err()
	}
}

// FlushBatch is Flush after a batch of that size, whose memory it also frees. Pebble queues a large batch in place of a memtable, and
// the queue's array refers to it until a later flush replaces that array.
func (st *Store) FlushBatch(size int) error {
	if err := st.Flush(); err != nil || int64(size) < st.Config.MemTableBytes {
		return err
	}
	return st.Flush()
}

// RowIter returns an iterator over all rows of a kind, for callers that look up many rows in sequence.
func (st *Store) RowIter(kind byte) (lsm.Iterator, error) {
	it, err := st.DB.NewIter(&pebble.IterOptions{LowerBound: st.Key(kind), UpperBound: st.KeyEnd(kind)})
	if err != nil {
		return nil, fmt.Errorf("engine: reading rows %c: %w", kind, err)
	}
	return it, nil
}

// Put adds a row to a batch, building its key in place without allocating.
func (st *Store) Put(batch lsm.Batch, value []byte, kind byte, parts ...uint64) {
	op := batch.SetDeferred(3+8*len(parts), len(value))
	st.Layout.Append(op.Key[:0], kind, parts...)
	copy(op.Value, value)
	_ = op.Finish()
}
