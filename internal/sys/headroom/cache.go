package headroom

import (
	"slices"
	"sync"
	"time"
)

// Pressure tells caches how far to shrink, from 0 for their full size to PressureMax for their minimum.
type Pressure int32

// PressureMax leaves a cache only what it needs to work.
const PressureMax Pressure = 16

// Of returns how many of the bytes above its minimum a cache must give up.
func (p Pressure) Of(bytes int64) int64 { return max(bytes, 0) * int64(p) / int64(PressureMax) }

// Cache resizes a cache, and returns how many bytes it still holds above its minimum. It is called often, one call at a time, and under
// any lock of a goroutine that allocates, so it must not wait for such a lock. It may leave the eviction to a later call.
type Cache func(Pressure) (evictable int64)

// AddCache lets a cache give way in a shortage, until remove is called. What it can evict does not count as held.
func AddCache(cache Cache) (remove func()) {
	g := process.Load()
	if g == nil {
		return func() {}
	}
	c := &g.caches
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all = append(c.all, &cache)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.all = slices.DeleteFunc(c.all, func(other *Cache) bool { return other == &cache })
	}
}

// Background adapts a function that may wait for a lock or a disk. If a call is slow, it continues on its own goroutine, even after the
// cache is removed, and the last result stands in for it.
func Background(resize Cache) Cache {
	var last int64
	running, result := false, make(chan int64, 1)
	return func(p Pressure) int64 {
		if running && len(result) == 0 {
			return last
		}
		if running {
			last = <-result
		}
		running = true
		go func() { result <- resize(p) }()
		select {
		case last = <-result:
			running = false
		case <-time.After(pollEvery):
		}
		return last
	}
}

type caches struct {
	mu       sync.Mutex
	all      []*Cache
	pressure Pressure
	// live is their part of the live heap, as of the collection with that number.
	live, collection int64
	// peak is their largest size since balanceCaches last collected.
	peak int64
}

// resize applies the pressure, and returns the evictable bytes.
func (c *caches) resize() (evictable int64) {
	for _, cache := range c.all {
		evictable += (*cache)(c.pressure)
	}
	return evictable
}

// balanceCaches lets the caches have what the process's other memory leaves of target. It returns that other memory.
func (g *guard) balanceCaches(target int64) (other int64) {
	c := &g.caches
	c.mu.Lock()
	defer c.mu.Unlock()
	size := c.resize()
	other = g.liveWithoutCaches(size)
	allowed, before := max(target-other, 0), size
	if c.pressure > 0 && size+Granted()+target/16 < allowed {
		c.pressure--
	}
	for size > allowed && c.pressure < PressureMax {
		c.pressure++
		size = c.resize()
	}
	// A collection that is under way counts evicted bytes as live. For those evicted between two calls, that matters only in a shortage.
	c.peak = max(c.peak, before)
	if before-size >= Step || other >= target && c.peak-size >= Step {
		c.peak = size
		g.collect()
		other = g.liveWithoutCaches(size)
	}
	return other
}

func (g *guard) liveWithoutCaches(size int64) int64 {
	c, r := &g.caches, g.readRuntime()
	if r.collections != c.collection {
		c.live, c.collection = size, r.collections
	}
	return max(r.live-c.live, 0) + g.outside()
}

// dropTries bounds the wait for a cache that writes what it evicts. idleTries bounds the part of it in which nothing is freed, because
// the caller may hold the lock that a cache needs.
const dropTries, idleTries = 40, 10

// dropCaches shrinks the caches to their minimum, unless that would free less than lack.
func (g *guard) dropCaches(lack int64) {
	c := &g.caches
	c.mu.Lock()
	defer c.mu.Unlock()
	size := c.resize()
	if size < lack {
		return
	}
	c.pressure = PressureMax
	least, idle := size, 0
	for range dropTries {
		left := c.resize()
		if left >= least {
			idle++
		}
		if left <= size-lack || idle > idleTries {
			break
		}
		least = min(least, left)
		time.Sleep(pollEvery)
	}
	g.collect()
}
