package store_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/internal/storage/store"
)

func TestFailedBlobFileStopsTheStoreAndIsNeverListed(t *testing.T) {
	for _, kind := range []errorfs.OpKind{errorfs.OpFileWrite, errorfs.OpFileSyncData} {
		t.Run(fmt.Sprint(kind), func(t *testing.T) {
			var failed atomic.Bool
			files := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == kind && strings.HasSuffix(op.Path, ".blob") && !failed.Swap(true) {
					return errorfs.ErrInjected
				}
				return nil
			}))
			open := func() *store.Store {
				st := store.New(store.Config{FS: files, Logger: hclog.NewNullLogger(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
				var err error
				if st.DB, err = st.OpenDB("db", store.ReadWrite); err != nil {
					t.Fatal(err)
				}
				return st
			}
			st, key := open(), []byte{store.RowKeyspace + 1, 1}
			st.DB.Set(key, make([]byte, 2000), pebble.NoSync)
			if err := st.Flush(); !errors.Is(err, errorfs.ErrInjected) {
				t.Errorf("flush: %v", err)
			}
			st.DB.Close()
			st = open()
			defer st.DB.Close()
			if _, _, err := st.DB.Get(key); !errors.Is(err, pebble.ErrNotFound) {
				t.Errorf("after a restart: %v", err)
			}
		})
	}
}
