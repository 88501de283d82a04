package rowbuf

import (
	"bytes"
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/kv"
)

// store reads the rows that checkpoints have written, through a cache.
type store struct {
	reader
	db    *pebble.DB
	cache cache
}

// reader reads the rows of a database or of a snapshot of it.
type reader struct {
	source pebble.Reader
	// prefix has no spare capacity, so appending to it copies.
	prefix []byte
}

// Get implements kv.RowReader.
func (s *store) Get(key []byte) ([]byte, bool, error) {
	value, cached := s.cache.get(key)
	if cached {
		return value, value != nil, nil
	}
	value, found, err := s.reader.Get(key)
	if err == nil {
		s.cache.put(key, value)
	}
	return value, found, err
}

// Get implements kv.RowReader. It uses an iterator because DB.Get ignores the Bloom filters of the lowest level, so
// that looking up each new key would read a block and fill the block cache.
func (s reader) Get(key []byte) (value []byte, found bool, err error) {
	it, err := s.source.NewIter(&pebble.IterOptions{UseL6Filters: true})
	if err != nil {
		return nil, false, err
	}
	if it.SeekPrefixGE(append(s.prefix, key...)) { // the prefix is the whole key
		value, err = it.ValueAndErr()
		value = bytes.Clone(value)
	}
	return value, value != nil, errors.Join(err, it.Close())
}

// Scan implements kv.RowReader.
func (s reader) Scan(from, to []byte, visit func(key, value []byte) bool) (err error) {
	bounds := pebble.IterOptions{LowerBound: append(s.prefix, from...), UpperBound: append(s.prefix, to...)}
	if to == nil {
		bounds.UpperBound = kv.PrefixEnd(s.prefix)
	}
	if bytes.Compare(bounds.LowerBound, bounds.UpperBound) >= 0 {
		return nil
	}
	it, err := s.source.NewIter(&bounds)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }() // deferred, because visit may panic
	for it.First(); it.Valid(); it.Next() {
		value, err := it.ValueAndErr()
		if err != nil || !visit(it.Key()[len(s.prefix):], value) {
			return err
		}
	}
	return nil
}

// cache is a two-generation cache of recently read rows; nil records a missing row. When young is full, it replaces old.
type cache struct {
	mu         sync.Mutex
	young, old map[string][]byte
	// bytes is the size of young, limit its bound.
	bytes, limit int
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
