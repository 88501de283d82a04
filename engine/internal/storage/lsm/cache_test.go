package lsm

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/internal/sys/headroom"
)

const mib = 1 << 20

func TestBlockCacheGivesWay(t *testing.T) {
	o := &pebble.Options{FS: vfs.NewMem(), CacheSize: 40 * mib, MemTableSize: 2 * mib, DisableAutomaticCompactions: true}
	db, err := Open("db", o)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for i := range 800 {
		db.Set(fmt.Appendf(nil, "%03d", i), make([]byte, 32<<10), pebble.NoSync)
	}
	db.Flush()
	resize := resizer(o.Cache, 2*mib)
	for range 2 {
		resize(0)
		it, _ := db.NewIter(nil)
		for ok := it.First(); ok; {
			ok = it.Next()
		}
		it.Close()
		if n := resize(0); n < 16*mib {
			t.Errorf("%d bytes are evictable after a scan", n)
		}
		if n := resize(headroom.PressureMax); n != 0 || o.Cache.Size() > 12*mib {
			t.Errorf("%d bytes are left, %d of them evictable", o.Cache.Size(), n)
		}
	}
}

func TestCacheOutsideTheHeapCounts(t *testing.T) {
	defer headroom.Watch(func() (int64, int64) { return 4096 * mib, 0 }, 0)()
	cache := pebble.NewCache(2048 * mib)
	defer cache.Unref()
	var grant headroom.Grant
	defer grant.Release()
	unregister := register(cache, mib, true)
	if grant.Reserve(2048*mib, 0) {
		t.Error("the cache's memory was granted")
	}
	unregister()
	if !grant.Reserve(2048*mib, 0) {
		t.Error("a closed cache still counts")
	}
}
