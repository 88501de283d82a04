package engine

import (
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/lsm"
)

// watchedDB remembers the buffer of the last committed batch, without keeping it alive.
type watchedDB struct {
	lsm.DB
	buffer weak.Pointer[byte]
	size   int
}

type watchedBatch struct {
	lsm.Batch
	db *watchedDB
}

func (d *watchedDB) NewBatch() lsm.Batch { return watchedBatch{d.DB.NewBatch(), d} }

func (b watchedBatch) Commit(o *pebble.WriteOptions) error {
	b.db.buffer, b.db.size = weak.Make(&b.Repr()[0]), b.Len()
	return b.Batch.Commit(o)
}

func TestCheckpointFreesALargeBatch(t *testing.T) {
	const memTable = 256 << 10
	l := openTest(t, Options{MemTableBytes: memTable})
	defer l.close()
	l.initLevel(feature.Level3)
	db := &watchedDB{DB: l.e.shard.Store.DB}
	l.e.shard.Store.DB = db
	for round, tables := range []int{1, 8, 8, 0, 2, 1, 0, 0, 8, 1} {
		for l.pushMany(0, "list", 1); l.e.shard.Keyspace.Rows.Bytes() < int64(2*tables*memTable); {
			l.pushMany(0, "list", 100)
		}
		l.checkpoint()
		want(t, "a large batch", db.size >= memTable, tables > 0)
		// Pebble's goroutines may still be using it.
		for deadline := time.Now().Add(20 * time.Second); tables > 0 && db.buffer.Value() != nil; runtime.GC() {
			if time.Now().After(deadline) {
				t.Fatalf("round %d: the batch of %d bytes is still in memory", round, db.size)
			}
		}
	}
}
