package rowbuf

import (
	"sync"

	"github.com/cespare/xxhash/v2"
)

// cache is a two-generation cache of recently read rows; nil records a missing row. When young is full, it replaces old.
type cache struct {
	mu         sync.Mutex
	young, old map[string][]byte
	// bytes is the size of the rows in young, and limit the size at which young replaces old.
	bytes, limit int
	// offered holds fingerprints of the keys that were last read from the store.
	offered [1 << 14]uint16
}

// cacheOverhead is the approximate memory that a cached row takes beside its key and value.
const cacheOverhead = 80

func (c *cache) get(key []byte) (value []byte, found bool) {
	c.mu.Lock()
	if value, found = c.young[string(key)]; found {
		c.mu.Unlock()
		return value, true
	}
	value, found = c.old[string(key)]
	c.mu.Unlock()
	if found {
		c.put(key, value)
	}
	return value, found
}

// offer caches a row if it was read from the store recently. Most others are not read again soon, and
// would only push out those that are.
func (c *cache) offer(key, value []byte) {
	hash := xxhash.Sum64(key)
	c.mu.Lock()
	slot, fingerprint := &c.offered[hash%uint64(len(c.offered))], uint16(hash>>48)
	again := *slot == fingerprint
	*slot = fingerprint
	c.mu.Unlock()
	if again {
		c.put(key, value)
	}
}

func (c *cache) put(key, value []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.young == nil || c.bytes >= c.limit {
		c.young, c.old, c.bytes = make(map[string][]byte), c.young, 0
	}
	c.young[string(key)] = value
	c.bytes += len(key) + len(value) + cacheOverhead
}

func (c *cache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.young, c.old = nil, nil
}
