package store_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/internal/storage/store"
)

func TestTableTruncatedWhileOpenIsCorruption(t *testing.T) {
	st := store.New(store.Config{Dir: t.TempDir(), FS: vfs.Default, Logger: hclog.NewNullLogger(),
		CacheBytes: 1, MemTableBytes: 1 << 20})
	var err error
	if st.DB, err = st.OpenDB(st.Config.Dir, store.ReadWrite); err != nil {
		t.Fatal(err)
	}
	defer st.DB.Close()
	key := st.Key(store.RowState)
	read := func() error { return st.Scan(store.RowState, func(_, _ []byte) error { return nil }) }
	if err := errors.Join(st.DB.Set(key, key, pebble.NoSync), st.Flush(), read()); err != nil {
		t.Fatal(err)
	}
	tables, _ := filepath.Glob(filepath.Join(st.Config.Dir, "*.sst"))
	if err := os.Truncate(tables[0], 10); err != nil {
		t.Fatal(err)
	}
	err = read()
	if _, corrupt := errors.AsType[*store.CorruptError](st.Err()); !corrupt {
		t.Fatalf("the read: %v; the store: %v", err, st.Err())
	}
}
