package rowsync

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/storage/lsm"
)

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

func open(t testing.TB, rows map[string]string) lsm.DB {
	db, err := lsm.Open("", &pebble.Options{FS: vfs.NewMem(), DisableWAL: true, Logger: quiet{pebble.DefaultLogger}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	for key, value := range rows {
		db.Set([]byte(key), []byte(value), pebble.NoSync)
	}
	return db
}

func from(db lsm.DB) func([]byte) ([]byte, error) {
	return func(request []byte) ([]byte, error) { return Serve(db, request) }
}

func TestPullGivesTheSendersRows(t *testing.T) {
	for seed := range uint64(30) {
		rng, rows := rand.New(rand.NewPCG(seed, 0)), map[string]string{}
		change := func() lsm.DB {
			for range rng.IntN(6) {
				first, size := rng.IntN(1000), rng.IntN(600)-200
				for i := range 1 << rng.IntN(11) {
					if key := fmt.Sprintf("%04d", first+i); size < 0 {
						delete(rows, key)
					} else {
						rows[key] = strings.Repeat("v", size)
					}
				}
			}
			return open(t, rows)
		}
		db := change()
		switch seed {
		case 0: // several windows for one row, and several rounds
			rows["0500"], rows["0501"] = strings.Repeat("a", scanBytes), ""
		case 1, 2, 3:
			clear(rows)
		}
		sender := change()
		if _, err := Pull(db, from(sender), math.MaxInt64); err != nil {
			t.Fatal(seed, err)
		}
		got := map[string]string{}
		it, _ := db.NewIter(nil)
		for it.First(); it.Valid(); it.Next() {
			got[string(it.Key())] = string(it.Value())
		}
		it.Close()
		if again, err := Pull(db, from(sender), 100); again != 0 || err != nil || !maps.Equal(got, rows) {
			t.Fatalf("seed %d: %d rows for %d, then fetched %d bytes: %v", seed, len(got), len(rows), again, err)
		}
	}
}

func TestPullDetectsAnAlteredRow(t *testing.T) {
	sender := open(t, map[string]string{"key": "right"})
	_, err := Pull(open(t, nil), func(request []byte) ([]byte, error) {
		response, err := Serve(sender, request)
		return bytes.ReplaceAll(response, []byte("right"), []byte("wrong")), err
	}, math.MaxInt64)
	if err == nil {
		t.Fatal("the pull succeeded")
	}
}

func FuzzServe(f *testing.F) {
	db := open(f, map[string]string{"a": "1", "b": "2"})
	f.Add([]byte{askSpans, 1, 'b'})
	f.Add([]byte{askRows, 3, 0, 0, 1, 'b', 1, 'a'})
	f.Fuzz(func(t *testing.T, request []byte) {
		if response, _ := Serve(db, request); len(response) > 10+8*len(request) {
			t.Fatalf("two rows gave %x", response)
		}
	})
}
