package rowbuf

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/kv"
)

// TestBufferAgainstMap compares a buffer with a map while writes go on during each phase of a checkpoint. After a checkpoint,
// Pebble holds exactly the rows as of its Freeze, and no dropped ones. A snapshot from before it is unchanged.
func TestBufferAgainstMap(t *testing.T) {
	for _, cacheBytes := range []int64{0, 2000, 20_000, 1 << 20} {
		t.Run(fmt.Sprint(cacheBytes), func(t *testing.T) { testBuffer(t, cacheBytes) })
	}
}

func testBuffer(t *testing.T, cacheBytes int64) {
	db, err := lsm.Open("", &pebble.Options{FS: vfs.NewMem(), DisableWAL: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	db.Set([]byte("u"), []byte("before"), pebble.NoSync)
	db.Set([]byte("w"), []byte("after"), pebble.NoSync)
	rng := rand.New(rand.NewPCG(1, 2))
	b, model := New(db, []byte("v"), cacheBytes, nil), map[string]string{}
	defer b.Close()
	objects, last := []int{0, 1, 2}, 2
	write := func() {
		for range 150 {
			i := rng.IntN(len(objects))
			prefix := fmt.Sprintf("%04d/", objects[i])
			key := fmt.Sprint(prefix, rng.IntN(200))
			switch n := rng.IntN(400); {
			case n == 0:
				b.Drop([]byte(prefix))
				maps.DeleteFunc(model, func(key, _ string) bool { return strings.HasPrefix(key, prefix) })
				last++
				objects[i] = last
				continue
			case n < 80:
				b.Delete([]byte(key))
				delete(model, key)
			case n < 300:
				model[key] = fmt.Sprint(rng.Uint64())
				b.Set([]byte(key), []byte(model[key]))
			}
			if value, found, err := b.Get([]byte(key)); string(value) != model[key] || found != (model[key] != "") || err != nil {
				t.Fatalf("%s is %q, %t, %v; want %q", key, value, found, err, model[key])
			}
		}
	}
	compare := func(what string, b *Buffer, want map[string]string) {
		t.Helper()
		var keys []string
		got := map[string]string{}
		err := b.Each(func(key, value []byte) error {
			keys, got[string(key)] = append(keys, string(key)), string(value)
			return nil
		})
		if err != nil || !maps.Equal(got, want) || len(keys) != len(want) || !slices.IsSorted(keys) {
			t.Fatalf("%s has %d rows, want %d in order: %v", what, len(keys), len(want), err)
		}
		var whole, stepped []string
		err = b.Scan(nil, nil, func(key, _ []byte) bool { whole = append(whole, string(key)); return true })
		for from := []byte{}; from != nil && err == nil; {
			from, err = b.Step(from, nil, new(kv.Skips(rng.IntN(20))), func(key, _ []byte) bool { stepped = append(stepped, string(key)); return true })
		}
		if err != nil || !slices.Equal(stepped, whole) {
			t.Fatalf("steps through %s find %d rows, and a scan %d: %v", what, len(stepped), len(whole), err)
		}
	}
	// splice applies a delta that arrives in pieces of random sizes.
	splice := func() {
		var delta []byte
		keys := map[string]bool{}
		for range rng.IntN(50) {
			keys[fmt.Sprintf("%04d/%d", objects[0], rng.IntN(200))] = true
		}
		for _, key := range slices.Sorted(maps.Keys(keys)) {
			model[key] = strings.Repeat("v", rng.IntN(4)*70)
			if model[key] == "" {
				delete(model, key)
			}
			delta = appendRow(delta, key, []byte(model[key]))
		}
		staged := new(Staged)
		for piece := range slices.Chunk(delta, 1+rng.IntN(300)) {
			staged.Add(piece)
		}
		if !staged.Complete() {
			t.Fatal("the delta ends within a row")
		}
		b.Splice(staged, 1)
	}
	compareSnapshot := func(s *Snapshot, want map[string]string) {
		t.Helper()
		rows := Guarded{Lock: func() (kv.RowReader, error) { return s, nil }, Unlock: func() {}}
		live := map[string]bool{}
		for key, value := range want {
			live[key[:5]] = true
			if got, _, err := rows.Get([]byte(key)); string(got) != value || err != nil {
				t.Fatalf("the snapshot has %q for %s, want %q: %v", got, key, value, err)
			}
		}
		got := map[string]string{}
		err := rows.Scan(nil, nil, func(key, value []byte) bool {
			if live[string(key[:5])] { // dropped rows may linger
				got[string(key)] = string(value)
			}
			return true
		})
		if err = errors.Join(err, s.Close()); err != nil || !maps.Equal(got, want) {
			t.Fatalf("a scan of the snapshot has %d rows, want %d: %v", len(got), len(want), err)
		}
	}
	for range 40 {
		b.LimitCache(cacheBytes >> (8 * (rng.IntN(4) / 3)))
		early, before := b.Snapshot(), maps.Clone(model)
		write()
		compareSnapshot(early, before)
		splice()
		snapshot, saved := b.Snapshot(), maps.Clone(model)
		write()
		frozen, then, batch := b.Freeze(), maps.Clone(model), db.NewBatch()
		write()
		splice()
		if err := frozen.WriteTo(batch); err != nil {
			t.Fatal(err)
		}
		write()
		batch.Commit(pebble.NoSync)
		write()
		b.Release()
		compare("the buffer", b, model)
		compareSnapshot(snapshot, saved)
		compare("Pebble", New(db, []byte("v"), 0, nil), then)
	}
}

func TestMalformedDeltaIsIncomplete(t *testing.T) {
	row := func(delta []byte, key string) []byte { return appendRow(delta, key, []byte("v")) }
	for name, delta := range map[string][]byte{"descending": row(row(nil, "b"), "a"), "repeated": row(row(nil, "a"), "a"), "cut": row(nil, "a")[:3]} {
		staged := new(Staged)
		for piece := range slices.Chunk(delta, 1) {
			staged.Add(piece)
		}
		if staged.Complete() {
			t.Errorf("the %s delta is complete", name)
		}
	}
}

func TestHashCoversEveryWrite(t *testing.T) {
	seen := map[uint64]bool{0: true}
	for i, write := range []func(*Buffer){
		func(b *Buffer) { b.Set([]byte("k"), []byte("1")) },
		func(b *Buffer) { b.Set([]byte("k"), []byte("2")) },
		func(b *Buffer) { b.Set([]byte("l"), []byte("1")) },
		func(b *Buffer) { b.Delete([]byte("k")) },
		func(b *Buffer) { b.Drop([]byte("k")) },
		func(b *Buffer) { b.Delete([]byte("l")); b.Drop([]byte("k")) },
	} {
		b := New(nil, nil, 0, nil)
		write(b)
		if seen[b.Hash] {
			t.Errorf("history %d has the hash of another", i)
		}
		seen[b.Hash] = true
	}
}
