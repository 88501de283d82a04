package store_test

import (
	"bytes"
	"errors"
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

func TestEveryFailedDirectorySyncNamesItsCause(t *testing.T) {
	for k := int32(1); ; k++ {
		var syncs atomic.Int32
		files := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileSync && (op.Path == "db" || op.Path == "db-copy") && syncs.Add(1) == k {
				return syscall.EIO
			}
			return nil
		}))
		ended := make(chan any, 2)
		st := store.New(store.Config{FS: files, Logger: hclog.NewNullLogger(), MemTableBytes: 1 << 20, Fatal: func() {
			ended <- nil
			select {} // the process would have exited
		}})
		go func() {
			defer func() { ended <- recover() }()
			var err error
			if st.DB, err = st.OpenDB("db", store.ReadWrite); err == nil {
				st.DB.Set([]byte("k"), nil, pebble.NoSync)
				st.Flush()
				st.DB.Checkpoint("db-copy")
				st.DB.Close()
			}
		}()
		if p := <-ended; p != nil {
			t.Fatalf("sync %d: panic: %v", k, p)
		}
		if syncs.Load() < k && k > 3 {
			return
		}
		if err := st.Err(); !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "directory db") {
			t.Fatalf("sync %d: %v", k, err)
		}
	}
}

func TestFailedReadIsLoggedOnceWithItsFile(t *testing.T) {
	var (
		failing atomic.Bool
		log     bytes.Buffer
	)
	files := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failing.Load() && op.Kind == errorfs.OpFileReadAt {
			return syscall.EIO
		}
		return nil
	}))
	st := store.New(store.Config{FS: files, Logger: hclog.New(&hclog.LoggerOptions{Output: &log}), MemTableBytes: 1 << 20})
	var err error
	if st.DB, err = st.OpenDB("db", store.ReadWrite); err != nil {
		t.Fatal(err)
	}
	key := st.Key(store.RowState)
	st.DB.Set(key, nil, pebble.NoSync)
	st.Flush()
	failing.Store(true)
	for range 3 {
		if _, err := st.Get(key, func([]byte) error { return nil }); err == nil {
			t.Error("the read succeeds")
		}
	}
	st.DB.Close()
	if strings.Count(log.String(), `.sst error="input/output error"`) != 1 {
		t.Errorf("the log:\n%s", &log)
	}
}
