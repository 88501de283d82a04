package store_test

import (
	"errors"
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
