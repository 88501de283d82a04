package rowbuf

import (
	"bytes"
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/codec"
)

// store reads the rows that checkpoints have written, in a database or a snapshot of it, through a cache.
type store struct {
	source lsm.Reader
	// prefix has no spare capacity, so appending to it copies.
	prefix []byte
	cache  *cache
	// misses counts the point reads from Pebble since the last checkpoint.
	misses atomic.Int64
	// loadFrom is where load continues, or nil.
	loadFrom []byte
	// failed is told the error of each read that fails.
	failed func(error)

	seekers [32]seeker
	// prefetching counts the goroutines of Buffer.Prefetch, and prefetched waits for them.
	prefetching atomic.Int32
	prefetched  sync.WaitGroup
}

// seeker is an iterator that point reads share, because opening one costs more than a seek. An open
// iterator keeps Pebble from deleting tables, so the timer expiry closes it after iterLifetime.
type seeker struct {
	mu     sync.Mutex
	iter   lsm.Iterator
	expiry *time.Timer
	key    [128]byte
}

const iterLifetime = 100 * time.Millisecond

// seekerOf gives neighbouring rows the same iterator, which then seldom has to change tables. In the
// header of a key, the fourth byte is usually the first of its hash.
func (s *store) seekerOf(key []byte) *seeker {
	var head [4]byte
	copy(head[:], key)
	return &s.seekers[int(head[0]+head[2]+head[3]>>3)%len(s.seekers)]
}

// Get implements kv.RowReader.
func (s *store) Get(key []byte) ([]byte, bool, error) {
	value, cached := s.cache.get(key)
	if cached {
		return value, value != nil, nil
	}
	value, err := s.read(key)
	if err != nil {
		s.failed(err)
		return nil, false, err
	}
	if len(value) <= lengthMax {
		s.misses.Add(1)
		s.cache.offer(key, value)
	}
	return value, value != nil, nil
}

// A checkpoint loads rows in proportion to the cache's misses, so keys that are not in use take no memory.
const (
	loadBytesPerMiss = 2 << 10
	loadBytesMax     = 64 << 20
)

// load continues to read all stored rows into the cache, for up to budget bytes and while it has
// room. Afterwards missing rows need no lookup either. Pebble's rows must not change during the call.
func (s *store) load(budget int64) error {
	if budget == 0 || !s.cache.hasRoom() {
		return nil
	}
	if s.loadFrom == nil {
		s.cache.beginLoad()
	}
	var next []byte
	err := s.Scan(s.loadFrom, nil, func(key, value []byte) bool {
		if budget <= 0 || !s.cache.hasRoom() {
			next = bytes.Clone(key)
			return false
		}
		budget -= int64(len(key) + len(value))
		s.cache.fill(key, value)
		return true
	})
	s.loadFrom = next
	if err == nil && next == nil {
		s.cache.endLoad()
	}
	return err
}

// loadIfNew lets the cache of a store without rows answer every read from the start.
func (s *store) loadIfNew(db lsm.DB) {
	if size, err := db.EstimateDiskUsage(s.prefix, kv.PrefixEnd(s.prefix)); size == 0 && err == nil {
		_ = s.load(1) // failed has been told
	}
}

// read returns a row, or nil. It uses an iterator because DB.Get ignores the Bloom filters of the lowest level, so that looking up each
// new key would read a block and fill the block cache.
func (s *store) read(key []byte) (value []byte, err error) {
	k := s.seekerOf(key)
	if !k.mu.TryLock() { // do not wait for the shared iterator: its user may be waiting for the disk
		it, err := s.newIter()
		if err != nil {
			return nil, err
		}
		value, err = seek(it, append(s.prefix, key...))
		return value, cmp.Or(err, it.Close())
	}
	defer k.mu.Unlock()
	if k.iter == nil {
		if k.iter, err = s.newIter(); err != nil {
			return nil, err
		}
		k.expiry = time.AfterFunc(iterLifetime, k.close)
	}
	return seek(k.iter, append(append(k.key[:0], s.prefix...), key...))
}

func (s *store) newIter() (lsm.Iterator, error) {
	return s.source.NewIter(&pebble.IterOptions{UseL6Filters: true})
}

func seek(it lsm.Iterator, key []byte) ([]byte, error) {
	if !seekExactly(it, key) {
		return nil, it.Error()
	}
	value, err := it.ValueAndErr()
	return codec.Clone(value), err
}

// seekExactly reports whether a row exists, and moves the iterator to it. It may use key's spare capacity.
func seekExactly(it lsm.Iterator, key []byte) bool {
	// Without new bounds, Pebble first tries a few steps from the last position, which read the blocks after it.
	it.SetBounds(key, append(key, 0))
	return it.SeekPrefixGE(key) // the seek prefix is the whole key
}

// closeIter closes the shared iterators, so that the next reads open new ones and see newly stored rows.
func (s *store) closeIter() {
	for i := range s.seekers {
		s.seekers[i].close()
	}
}

func (k *seeker) close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.iter != nil {
		k.expiry.Stop()
		_ = k.iter.Close() // Close only repeats the last read's error
		k.iter = nil
	}
}
