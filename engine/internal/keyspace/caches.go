package keyspace

import (
	"sync/atomic"

	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/internal/sys/headroom"
)

// cacheBytesMin is what the caches of rows and of messages keep in a shortage, so that consumers can still drain a backlog.
const cacheBytesMin = 16 << 20

// caches is what the function of Cache uses without Store.Mu.
type caches struct {
	rows atomic.Pointer[rowbuf.Buffer]
	// withheld is the part of cacheBytes that a shortage has taken. messages is the last known size of the caches of messages.
	withheld, messages atomic.Int64
}

// cacheBytes is the memory that the caches of rows and of messages share.
func (ks *State) cacheBytes() int64 { return ks.Topics.CacheBytesMax() + ks.Store.Config.CacheBytes/8 }

// shareCaches lets rows have what messages do not use, and makes messages give way as the rows grow,
// down to a quarter of their limit. Rows come first because a miss costs a read per row, where
// messages are read in order and by the block.
func (ks *State) shareCaches() {
	_, wanted := ks.Rows.CacheBytes()
	total := ks.cacheBytes() - ks.caches.withheld.Load()
	most := min(ks.Topics.CacheBytesMax(), total)
	messages := ks.Topics.LimitCaches(max(most-wanted, most/4))
	ks.caches.messages.Store(messages)
	ks.Rows.LimitCache(total - messages)
}

// Cache returns the function that resizes the caches of rows and of messages. While the engine is locked, it leaves the messages to the
// end of the entry, or to its next call.
func (ks *State) Cache() headroom.Cache {
	st, c, full := ks.Store, &ks.caches, ks.cacheBytes()
	return func(p headroom.Pressure) int64 {
		withheld := p.Of(full - cacheBytesMin)
		before := c.withheld.Swap(withheld)
		if st.Mu.TryLock() {
			if st.DB != nil && st.Err() == nil && !st.Applying {
				ks.shareCaches()
			}
			st.Mu.Unlock()
		}
		rows, messages, total := c.rows.Load(), c.messages.Load(), full-withheld
		if withheld > before {
			rows.ShrinkCache(total - min(messages, total/4))
		}
		return max(rows.CachedBytes()+messages-cacheBytesMin, 0)
	}
}
