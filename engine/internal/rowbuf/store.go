package rowbuf

import (
	"bytes"
	"cmp"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/kv"
)

// store reads the rows that checkpoints have written, in a database or a snapshot of it, through a cache.
type store struct {
	source pebble.Reader
	// prefix has no spare capacity, so appending to it copies.
	prefix []byte
	cache  cache
	// failed is told the error of each read that fails.
	failed func(error)

	// mu guards iter, an iterator that point reads share because opening one costs more than a seek. An open iterator keeps Pebble from
	// deleting tables, so the timer expiry closes it after iterLifetime.
	mu     sync.Mutex
	iter   *pebble.Iterator
	expiry *time.Timer
}

const iterLifetime = 100 * time.Millisecond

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
	s.cache.put(key, value)
	return value, value != nil, nil
}

// read returns a row, or nil. It uses an iterator because DB.Get ignores the Bloom filters of the lowest level, so that looking up each
// new key would read a block and fill the block cache.
func (s *store) read(key []byte) (value []byte, err error) {
	if !s.mu.TryLock() { // do not wait for the shared iterator: its user may be waiting for the disk
		it, err := s.newIter()
		if err != nil {
			return nil, err
		}
		value, err = s.seek(it, key)
		return value, cmp.Or(err, it.Close())
	}
	defer s.mu.Unlock()
	if s.iter == nil {
		if s.iter, err = s.newIter(); err != nil {
			return nil, err
		}
		s.expiry = time.AfterFunc(iterLifetime, s.closeIter)
	}
	return s.seek(s.iter, key)
}

func (s *store) newIter() (*pebble.Iterator, error) {
	return s.source.NewIter(&pebble.IterOptions{UseL6Filters: true})
}

func (s *store) seek(it *pebble.Iterator, key []byte) ([]byte, error) {
	if !it.SeekPrefixGE(append(s.prefix, key...)) { // the seek prefix is the whole key, so this is an exact lookup
		return nil, it.Error()
	}
	value, err := it.ValueAndErr()
	return codec.Clone(value), err
}

// closeIter closes the shared iterator, so that the next read opens a new one and sees newly stored rows.
func (s *store) closeIter() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.iter != nil {
		s.expiry.Stop()
		_ = s.iter.Close() // Close only repeats the last read's error
		s.iter = nil
	}
}

// Scan implements kv.RowReader.
func (s *store) Scan(from, to []byte, visit func(key, value []byte) bool) (err error) {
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
	defer func() { // deferred, because visit may panic
		if err = cmp.Or(err, it.Close()); err != nil {
			s.failed(err)
		}
	}()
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
	// bytes is the size of the rows in young, and limit the size at which young replaces old.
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
