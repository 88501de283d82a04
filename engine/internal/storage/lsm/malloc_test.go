//go:build !race

package lsm

import (
	"runtime"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/internal/sys/headroom"
)

// The test holds with and without cgo. Under the race detector, Pebble chooses its allocator at random.
func TestGuardSeesPebblesMemory(t *testing.T) {
	defer headroom.Watch(func() (int64, int64) { return 4096 * mib, 0 }, 0)()
	free := func() int64 {
		runtime.GC()
		runtime.GC() // for what earlier tests have left in pools
		used, _ := headroom.Used()
		return headroom.RuntimeLimit() - used
	}
	before := free()
	db, err := Open("db", &pebble.Options{FS: vfs.NewMem(), CacheSize: 32 * mib, MemTableSize: 32 * mib, DisableWAL: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	db.Set([]byte("k"), make([]byte, 15*mib), pebble.NoSync)
	if counted := before - free(); counted < 14*mib {
		t.Errorf("the guard counts %d bytes of a memtable with 15 MiB", counted)
	}
}
