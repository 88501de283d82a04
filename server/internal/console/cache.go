package console

import (
	"sync"
	"time"
)

// cacheEntriesMax limits the entries of a cache. A full cache is emptied.
const cacheEntriesMax = 256

// cache shares a costly result between requests for ttl.
type cache[K comparable, V any] struct {
	ttl time.Duration

	mu      sync.Mutex
	entries map[K]cacheEntry[V]
}

type cacheEntry[V any] struct {
	value V
	at    time.Time
}

func (c *cache[K, V]) has(key K) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.entries[key].at) < c.ttl
}

// get returns the cached value or calls load. Loads run one at a time, so many open consoles cost no more than one.
func (c *cache[K, V]) get(key K, load func() (V, error)) (V, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.entries[key]; ok && time.Since(e.at) < c.ttl {
		return e.value, nil
	}
	value, err := load()
	if err != nil {
		return value, err
	}
	if c.entries == nil || len(c.entries) >= cacheEntriesMax {
		c.entries = make(map[K]cacheEntry[V])
	}
	c.entries[key] = cacheEntry[V]{value, time.Now()}
	return value, nil
}
