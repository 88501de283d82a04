package engine

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// A script that pops an ID and reads its job finds the job in memory, whatever kind of queue it uses.
func TestScriptsReadJobsAhead(t *testing.T) {
	const jobs, popped = 4000, 1024
	for pop, push := range map[string]string{
		"rpoplpush wait active": "lpush wait %[2]s", "lmove wait active LEFT right": "rpush wait %[2]s", "zpopmin wait": "zadd wait %d %s",
	} {
		t.Run(pop, func(t *testing.T) {
			var spawned bool
			var ownReads atomic.Int64
			fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileReadAt && !spawned {
					ownReads.Add(1)
				}
				return nil
			}))
			l := openTest(t, Options{FS: fs, CacheBytes: 128 << 20, MemTableBytes: 4 << 20, Spawn: func(f func()) {
				spawned = true
				f()
				spawned = false
			}})
			l.apply(&proto.Level{Level: feature.Level8})
			id := func(i int) string { return fmt.Sprintf("id-%04d", i) }
			for i := range jobs {
				l.apply(callOf(fmt.Sprintf("hset job:%s data %s", id(i), strings.Repeat(id(i), 400))), callOf(fmt.Sprintf(push, i, id(i))))
			}
			l.checkpoint()
			l.close()
			l = openTest(t, l.o)
			defer l.close()

			txn := l.e.BeginTransaction(l.now)
			defer txn.Close()
			call := func(line string) kv.Value {
				args := callOf(line).Args
				reply, err := txn.Call(0, kv.Lookup(args[0]), args)
				if err != nil {
					t.Fatal(err)
				}
				return reply
			}
			var before int64
			for i := range popped {
				if i == popped/4 {
					before = ownReads.Load()
				}
				call(pop)
				if data := call("hget job:" + id(i) + " data"); !strings.HasPrefix(string(data.Bytes), id(i)) {
					t.Fatalf("job %d is %.20q", i, data.Bytes)
				}
			}
			if reads := ownReads.Load() - before; before < popped/16 || reads > popped/16 {
				t.Errorf("%d reads for the first quarter of the jobs, and %d for the rest", before, reads)
			}
		})
	}
}

// Reading ahead in a queue that a transaction has not used must not hide a later change of that queue from it.
func TestReadAheadHidesNoChange(t *testing.T) {
	for _, otherDB := range []bool{false, true} {
		l := openTest(t, Options{})
		l.apply(&proto.Level{Level: feature.Level8}, callOf("rpush wait"+strings.Repeat(" 7", 1000)))
		db := 0
		if otherDB {
			db = 1
		}
		for range 256 {
			txn := l.e.BeginTransaction(l.now)
			call := func(db int, line string) (kv.Value, error) {
				args := callOf(line).Args
				return txn.Call(db, kv.Lookup(args[0]), args)
			}
			if _, err := call(0, "lpop wait"); err != nil {
				t.Fatal(err)
			}
			if !otherDB {
				txn.Close()
				txn = l.e.BeginTransaction(l.now)
			}
			if _, err := call(db, "get job:7"); err != nil {
				t.Fatal(err)
			}
			push := callOf("rpush wait 7")
			push.DB = uint8(db)
			l.apply(push)
			got, err := call(db, "llen wait")
			conflict := txn.Conflict()
			txn.Close()

			txn = l.e.BeginTransaction(l.now)
			if want, _ := call(db, "llen wait"); !conflict && (err != nil || got.Int != want.Int) {
				t.Fatalf("database %d: the length is %d (%v), want %d", db, got.Int, err, want.Int)
			}
			txn.Close()
		}
		l.close()
	}
}
