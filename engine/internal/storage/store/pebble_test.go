package store_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/internal/storage/store"
)

func TestFailedManifestWriteExitsWithTheCause(t *testing.T) {
	const child = "TERCET_TEST_FULL_MANIFEST"
	if os.Getenv(child) == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), child+"=1")
		out, err := cmd.CombinedOutput()
		const want = "engine: fatal store error: MANIFEST flush failed: no space left on device\n"
		if cmd.ProcessState.ExitCode() != 1 || string(out) != want {
			t.Fatalf("%v, with the output\n%s\nwant exit code 1 and %q", err, out, want)
		}
		return
	}
	var full atomic.Bool
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST-") {
			return syscall.ENOSPC
		}
		return nil
	}))
	st := store.New(store.Config{FS: fs, Logger: hclog.NewNullLogger(), MemTableBytes: 1 << 20})
	db, err := st.OpenDB("store", store.ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	full.Store(true)
	t.Fatalf("the flush returned: %v", errors.Join(db.Set([]byte("k"), nil, pebble.NoSync), db.Flush()))
}

func TestOnlyManyTombstonesMakeABlockDense(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for name, test := range map[string]struct {
		key   func(st *store.Store, i uint64) []byte
		dense bool
	}{
		"delayed messages": {func(st *store.Store, i uint64) []byte { return st.Key(store.RowStaged, 1, i) }, true},
		"finished jobs": {func(st *store.Store, _ uint64) []byte {
			return fmt.Appendf(st.Key(store.RowKeyspace, 1, random.Uint64()), "bull:mail:%x%x", random.Uint64(), random.Uint64())
		}, false},
	} {
		st := store.New(store.Config{FS: vfs.NewMem(), Logger: hclog.NewNullLogger(), MemTableBytes: 4 << 20})
		db, err := st.OpenDB("store", store.NoCompactions)
		if err != nil {
			t.Fatal(err)
		}
		batch := db.NewBatch()
		for i := range uint64(5000) {
			_ = batch.Delete(test.key(st, i), nil)
		}
		if err := errors.Join(batch.Commit(pebble.NoSync), db.Flush(), db.Close()); err != nil {
			t.Fatal(err)
		}
		plain, err := pebble.Open("store", &pebble.Options{FS: st.Config.FS, ReadOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		levels, err := plain.SSTables(pebble.WithProperties())
		if err := errors.Join(err, plain.Close()); err != nil {
			t.Fatal(err)
		}
		if dense := levels[0][0].Properties.NumTombstoneDenseBlocks; dense > 0 != test.dense {
			t.Errorf("%s: %d blocks are dense", name, dense)
		}
	}
}
