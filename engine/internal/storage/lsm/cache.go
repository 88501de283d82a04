package lsm

import (
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/sys/headroom"
)

// cacheBytesMin is what the block cache keeps in a shortage, for index and filter blocks.
const cacheBytesMin = 8 << 20

// register makes a block cache known to package headroom. Pebble takes its memtables out of the cache's size.
//
// Memory from malloc is invisible to the Go runtime, and freeing it need not return it to the system. Such a cache therefore counts in
// full, with an eighth for fragmentation, and does not shrink.
func register(cache *pebble.Cache, memTableBytes int64, malloc bool) (unregister func()) {
	size := cache.MaxSize()
	if malloc {
		return headroom.AddExternal(size + size/8)
	}
	return headroom.AddCache(resizer(cache, memTableBytes))
}

func resizer(cache *pebble.Cache, memTableBytes int64) headroom.Cache {
	least := max(cacheBytesMin, cache.MaxSize()/16)
	flexible := cache.MaxSize() - 2*memTableBytes - least // Pebble keeps one memtable for reuse
	withheld, release := int64(0), func() {}
	return func(p headroom.Pressure) int64 {
		if n := p.Of(flexible); n != withheld {
			release()
			withheld, release = n, cache.Reserve(int(n))
		}
		return max(min(cache.Size()-least, flexible-withheld), 0)
	}
}
