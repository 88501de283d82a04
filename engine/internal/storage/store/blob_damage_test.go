package store

import (
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/internal/testing/pebbletest"
	"tercet.dev/tercet/internal/testing/testenv"
)

type watcher struct {
	integrity.Alone
	told atomic.Bool
}

func (w *watcher) TableDamaged() { w.told.Store(true) }

// writeSparseBlobFile creates a database with a blob file of which most values are deleted.
func writeSparseBlobFile(t *testing.T, st *Store) {
	db, err := st.OpenDB(st.Config.Dir, NoCompactions)
	if err != nil {
		t.Fatal(err)
	}
	for i := range byte(20) {
		db.Set([]byte{RowStaged, i}, make([]byte, 2000), pebble.NoSync)
	}
	if err := errors.Join(db.Flush(), db.DeleteRange([]byte{RowStaged, 5}, []byte{RowStaged, 20}, pebble.NoSync), db.Flush(),
		db.Compact(t.Context(), []byte{0}, []byte{255}, false), db.Close()); err != nil {
		t.Fatal(err)
	}
}

// sparseStore returns a closed store with a sparse blob file and that kind of damage, and its options with a changed policy.
func sparseStore(t *testing.T, kind string, peers *watcher, change func(*pebble.ValueSeparationPolicy)) (*Store, *pebble.Options) {
	st := New(Config{FS: vfs.Default, Dir: t.TempDir(), Logger: hclog.NewNullLogger(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20, Peers: peers})
	writeSparseBlobFile(t, st)
	files, _ := filepath.Glob(st.Config.Dir + "/0*")
	for _, file := range files {
		content, _ := os.ReadFile(file)
		if at := pebbletest.Offset(t, file, content, kind); at >= 0 {
			content[at] ^= 1
		} else if kind == "truncated" && filepath.Ext(file) == ".blob" {
			content = content[:10]
		}
		os.WriteFile(file, content, 0o600)
	}
	o := pebbleOptions(st, ReadWrite)
	policy := o.Experimental.ValueSeparationPolicy
	o.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
		p := policy()
		change(&p)
		return p
	}
	return st, o
}

// A compaction that merges blob files reports damage, and does not end the process or stop the store.
func TestBlobMergeMeetsDamage(t *testing.T) {
	for _, kind := range []string{"blob values", "blob index", "blob footer", "truncated"} {
		var peers watcher
		st, o := sparseStore(t, kind, &peers, func(p *pebble.ValueSeparationPolicy) { p.MaxBlobReferenceDepth = 1 })
		o.DisableAutomaticCompactions = true
		db, err := lsm.Open(st.Config.Dir, o)
		if err != nil {
			t.Fatal(err)
		}
		db.Set([]byte{RowStaged, 3}, make([]byte, 2000), pebble.NoSync)
		met := db.Compact(t.Context(), []byte{0}, []byte{255}, false)
		if err := errors.Join(db.Close(), st.CompactionError(met)); err != nil || !peers.told.Load() {
			t.Errorf("%s: damage reported: %t, error: %v", kind, peers.told.Load(), err)
		}
	}
}

// So does the rewrite of a sparse blob file, which is not repeated.
func TestBlobRewriteMeetsDamage(t *testing.T) {
	for _, kind := range []string{"nothing", "blob values", "blob index", "blob footer", "blob references", "truncated"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			var peers watcher
			st, o := sparseStore(t, kind, &peers, func(p *pebble.ValueSeparationPolicy) { p.RewriteMinimumAge = 0 })
			var rewrites atomic.Int32
			o.AddEventListener(pebble.EventListener{BlobFileRewriteEnd: func(pebble.BlobFileRewriteInfo) { rewrites.Add(1) },
				DataCorruption: func(pebble.DataCorruptionInfo) {}})
			db, err := lsm.Open(st.Config.Dir, o)
			if err != nil {
				t.Fatal(err)
			}
			defer db.Close()
			testenv.Eventually(t, "a rewrite", func() bool { return rewrites.Load() > 0 })
			err = errors.Join(db.Set([]byte("later"), nil, pebble.NoSync), db.Flush(), st.Err())
			if err != nil || rewrites.Load() != 1 || peers.told.Load() != (kind != "nothing") {
				t.Errorf("%d rewrites, damage reported: %t, error: %v", rewrites.Load(), peers.told.Load(), err)
			}
		})
	}
}
