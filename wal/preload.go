package wal

// Preload caches the recovered entries from index from in memory, or the newest of them that fit. It helps a caller that reads them several
// times at start, since direct I/O has no page cache. It does nothing if the shard has cached entries.
// It must not run concurrently with appends or truncations.
func (s *Shard) Preload(from uint64) error {
	w := s.w
	s.mu.Lock()
	cached := s.recent.len() > 0
	s.mu.Unlock()
	if cached {
		return nil
	}
	// Total the entries' sizes with their padding: cached entries point into whole chunks of their segment, so the padding takes memory
	// too.
	var rest int64
	for _, size := range s.Sizes() {
		rest += size
	}
	for index, size := range s.Sizes() {
		if rest > w.opts.RingBytes {
			from = max(from, index+1)
		}
		rest -= size
	}
	first, last := s.Range()
	from = max(from, first)
	if first == 0 || from > last {
		return nil
	}
	entries := make([]Entry, last-from+1)
	for i := range entries {
		if err := s.Get(from+uint64(i), &entries[i]); err != nil {
			return err
		}
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	s.mu.Lock()
	s.recentFirst = from
	for _, e := range entries {
		r := cachedEntry{Entry: e} // the cached entry keeps LSN 0, which counts as durable, so it can be evicted
		s.recent.push(r)
		w.ring.bytes += r.bytes()
		w.ring.refs.push(ringRef{shard: s})
	}
	s.mu.Unlock()
	w.ring.evict(w.Durable())
	return nil
}
