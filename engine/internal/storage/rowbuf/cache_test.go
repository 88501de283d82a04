package rowbuf

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/storage/lsm"
)

// fixture has numbered rows of about 120 bytes.
type fixture struct {
	*Buffer
	t testing.TB
}

func newFixture(t testing.TB, cacheBytes int64, rows int) *fixture {
	db, err := lsm.Open("", &pebble.Options{FS: vfs.NewMem(), DisableWAL: true})
	if err != nil {
		t.Fatal(err)
	}
	f := &fixture{New(db, []byte("v"), cacheBytes, nil), t}
	t.Cleanup(func() {
		f.Close()
		db.Close()
	})
	f.write(0, rows)
	return f
}

func keyOf(i int) []byte   { return fmt.Appendf(nil, "k%08x", uint32(i)*2654435761) }
func valueOf(i int) []byte { return fmt.Appendf(nil, "%100d", i) }

func (f *fixture) write(from, to int) {
	for i := from; i < to; i++ {
		f.Set(keyOf(i), valueOf(i))
	}
	f.checkpoint(func() {})
}

func (f *fixture) checkpoint(beside func()) {
	frozen, batch := f.Freeze(), f.db.NewBatch()
	var others sync.WaitGroup
	others.Go(beside)
	if err := frozen.WriteTo(batch); err != nil {
		f.t.Error(err)
	}
	batch.Commit(pebble.NoSync)
	others.Wait()
	f.Release()
}

// misses reads the rows below to, of which those below stored exist, and returns how many reads reached Pebble.
func (f *fixture) misses(stored, to int) int64 {
	before := f.store.misses.Load()
	for i := range to {
		if value, found, err := f.Get(keyOf(i)); err != nil || found != (i < stored) || found && !bytes.Equal(value, valueOf(i)) {
			f.t.Errorf("row %d is %q, %v", i, value, err)
			break
		}
	}
	return f.store.misses.Load() - before
}

func TestRowsStayResident(t *testing.T) {
	f := newFixture(t, 4<<20, 5000)
	first, _, _ := f.Get(keyOf(0))
	long := make([]byte, lengthMax+1)
	f.Set([]byte("long"), long)
	f.Set(long, []byte("long"))
	for range 5 {
		f.write(0, 10_000)
	}
	if n := f.misses(10_000, 11_000); n != 0 || !bytes.Equal(first, valueOf(0)) {
		t.Errorf("%d reads reached Pebble, and an old value is %q", n, first)
	}
	for key, want := range map[string][]byte{"long": long, string(long): []byte("long")} {
		if value, _, _ := f.Get([]byte(key)); !bytes.Equal(value, want) {
			t.Errorf("the key of %d bytes has %d bytes, want %d", len(key), len(value), len(want))
		}
	}
	f.Drop([]byte("k"))
	f.write(0, 0)
	if used, _ := f.CacheBytes(); used > 4<<10 {
		t.Errorf("dropped rows take %d bytes", used)
	}
}

// TestCheckpointsLoadRows restarts a buffer, and writes and reads while the load is under way.
func TestCheckpointsLoadRows(t *testing.T) {
	rows := 10_000
	f := newFixture(t, 4<<20, rows)
	f.Close()
	f.Buffer = New(f.db, []byte("v"), 4<<20, nil)
	for round := range 20 {
		for range 50 {
			rows--
			f.Get(keyOf(-rows)) // a miss, until the load is complete
			f.Delete(keyOf(rows))
		}
		f.checkpoint(func() { f.misses(rows, 10*round) })
	}
	if n := f.misses(rows, 11_000); n != 0 {
		t.Errorf("%d reads reached Pebble", n)
	}
}

func TestCacheKeepsHotRowsWithinItsLimit(t *testing.T) {
	const rows, hot = 30_000, 100
	f := newFixture(t, 1<<20, rows)
	for _, limit := range []int64{1 << 20, 200 << 10} {
		f.LimitCache(limit)
		f.write(0, 0)
		var missed int64
		for i := range rows {
			f.Get(keyOf(i))
			f.Get(keyOf(i))
			if i%100 == 0 {
				missed += f.misses(rows, hot)
			}
			if used, _ := f.CacheBytes(); used > limit+limit/8 {
				t.Fatalf("%d bytes are cached with a limit of %d", used, limit)
			}
		}
		f.misses(rows, rows+100)
		if missed > rows/10 {
			t.Errorf("%d of %d reads of hot rows reached Pebble", missed, rows)
		}
	}
}

func TestOverflowingCacheKnowsMostMissingRows(t *testing.T) {
	f := newFixture(t, 256<<10, 0)
	// The last size fills the filters.
	for _, c := range []struct{ from, rows, missesMax int }{{0, 4000, 50}, {4000, 10_000, 50}, {10_000, 60_000, 1000}} {
		f.write(c.from, c.rows)
		f.misses(c.rows, c.rows)
		before := f.store.misses.Load()
		for i := range 1000 {
			if _, found, _ := f.Get(keyOf(c.rows + i)); found {
				t.Fatalf("row %d exists", c.rows+i)
			}
		}
		if n := f.store.misses.Load() - before; n > int64(c.missesMax) {
			t.Errorf("with %d rows, %d of 1,000 reads of missing rows reached Pebble", c.rows, n)
		}
	}
}

// BenchmarkResidentRows reads random rows of a million, or overwrites them with checkpoints.
func BenchmarkResidentRows(b *testing.B) {
	const rows, keyLen = 1_000_000, 9
	f, value := newFixture(b, 320<<20, rows), valueOf(0)
	var keys []byte
	for range rows {
		keys = append(keys, keyOf(rand.IntN(rows))...)
	}
	for _, name := range []string{"get", "set"} {
		b.Run(name, func(b *testing.B) {
			for i := 0; b.Loop(); i++ {
				key := keys[i%rows*keyLen:][:keyLen]
				f.Get(key)
				if name == "set" {
					f.Set(key, value)
					if f.Bytes() > 32<<20 {
						f.write(0, 0)
					}
				}
			}
		})
	}
}
