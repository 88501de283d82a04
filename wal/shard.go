package wal

import (
	"errors"
	"fmt"
	"iter"
	"sync"
	"sync/atomic"
	"time"
)

// Entry is one entry of a shard's log. The log stores and returns Data and Extensions by reference, so they must not be modified.
type Entry struct {
	Index      uint64
	Term       uint64
	Type       uint8
	AppendedAt time.Time
	Data       []byte
	Extensions []byte
}

// Shard is one shard's log within the shared write-ahead log. Its methods may be called by several goroutines at once; appends and
// truncations take effect in the order of the calls.
type Shard struct {
	w  *WAL
	id uint16

	// mu guards the fields that readers use. Writers hold WAL.mu as well.
	mu          sync.RWMutex
	first, next uint64 // the log holds [first, next)
	locs        fifo[location]
	recentFirst uint64 // index of the oldest entry cached in memory; all later entries are cached too
	recent      fifo[cachedEntry]
	stable      map[string][]byte

	// staged is the latest commit index passed to StageCommit. recordedCommit, guarded by WAL.mu, is the latest one written to a batch.
	staged         atomic.Uint64
	recordedCommit uint64
	// covered is the highest index passed to Cover.
	covered atomic.Uint64
}

// ID returns the shard's number.
func (s *Shard) ID() uint16 { return s.id }

// First returns the first index of the log, 0 when it is empty.
func (s *Shard) First() uint64 {
	first, _ := s.Range()
	return first
}

// Last returns the last index of the log, 0 when it is empty.
func (s *Shard) Last() uint64 {
	_, last := s.Range()
	return last
}

// Range returns the first and last index of the log atomically, or 0 and 0 if it is empty.
func (s *Shard) Range() (first, last uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.first == s.next {
		return 0, 0
	}
	return s.first, s.next - 1
}

// Sizes yields each entry's index and its size in the log including preceding padding, oldest first. The loop body must not use the shard.
func (s *Shard) Sizes() iter.Seq2[uint64, int64] {
	return func(yield func(uint64, int64) bool) {
		s.mu.RLock()
		defer s.mu.RUnlock()
		var last location
		for i := range s.locs.len() {
			loc := *s.locs.at(i)
			size := int64(loc.size)
			// Add the padding since the previous entry. An entry that begins a segment or was relocated has none.
			if loc.seg == last.seg && loc.off > last.off {
				size += int64(loc.off) - int64(last.off) - int64(last.size)
			}
			if !yield(s.first+uint64(i), size) {
				return
			}
			last = loc
		}
	}
}

// Get reads an entry, also one that is not durable yet. Entries not in memory are read from disk and their checksums
// verified; damage poisons the log and is returned as a *CorruptionError, except as Cover describes.
func (s *Shard) Get(index uint64, e *Entry) error {
	s.mu.RLock()
	if index < s.first || index >= s.next {
		s.mu.RUnlock()
		return ErrNotFound
	}
	if n := s.recent.len(); n > 0 && index >= s.recentFirst {
		*e = s.recent.at(int(index - s.recentFirst)).Entry
		s.mu.RUnlock()
		return nil
	}
	loc := *s.locs.at(int(index - s.first))
	pinned := loc.seg.pin()
	s.mu.RUnlock()
	if !pinned {
		return ErrClosed
	}
	defer loc.seg.unpin()
	switch err := s.w.readEntry(s.id, index, loc, e); {
	case err == nil:
		return nil
	case index <= s.covered.Load():
		return s.dropUnreadable(index, loc)
	case errors.Is(err, ErrCorrupt):
		_ = s.w.fail(err)
		return err
	default:
		return s.w.fail(err)
	}
}

// Link returns the segment number of a durable entry and the file offset of its data, so that the caller can keep the data without copying
// it. have is the number of the segment to which the caller already has a hard link. If the entry is in another segment, Link creates a
// hard link to it at the path link, which must be on the same file system. A linked file is never overwritten. The caller must sync link's
// directory before it truncates the log.
func (s *Shard) Link(index, have uint64, link string) (segment uint64, offset int64, err error) {
	s.mu.RLock()
	if index < s.first || index >= s.next {
		s.mu.RUnlock()
		return 0, 0, ErrNotFound
	}
	loc := *s.locs.at(int(index - s.first))
	pinned := loc.seg.pin() // keeps the file from being recycled while it is linked
	s.mu.RUnlock()
	if !pinned {
		return 0, 0, ErrClosed
	}
	defer loc.seg.unpin()
	if loc.seg.id != have {
		if err := s.w.fs.Link(loc.seg.path, link); err != nil {
			return 0, 0, fmt.Errorf("wal: link %s as %s: %w", loc.seg.path, link, err)
		}
		// Some file systems support hard links but report no link count. Treat those as unsupported, because the count keeps a linked
		// segment from being reused.
		if n, err := s.w.fs.Links(link); err != nil || n < 2 {
			return 0, 0, errors.Join(fmt.Errorf("wal: link %s as %s: link count is %d: %w", loc.seg.path, link, n, errors.ErrUnsupported), err, s.w.fs.Remove(link))
		}
	}
	return loc.seg.id, int64(loc.off) + recordHeaderSize, nil
}

// Recycle removes a hard link that Link created, possibly before a restart. If it was the file's last link, the file may be reused as a
// segment.
func (s *Shard) Recycle(name string) error { return s.w.prealloc.adopt(name) }

// Append atomically appends consecutive entries after the last one. An empty log may start at any index but 0. Append does not block on the
// disk: it returns the LSN to wait for, and the entries are readable at once.
func (s *Shard) Append(entries []Entry) (LSN, error) {
	w := s.w
	if len(entries) == 0 {
		return w.Written(), nil
	}
	// The payload checksums do not depend on the place in the log: compute them outside of the lock.
	var sumsArray [16]uint32
	sums := sumsArray[:0]
	for i := range entries {
		e := &entries[i]
		if size := recordHeaderSize + int64(len(e.Data)) + int64(len(e.Extensions)); size > w.recordMax() {
			return 0, fmt.Errorf("%w: entry %d of shard %d takes %d bytes of at most %d", ErrTooLarge, e.Index, s.id, size, w.recordMax())
		}
		if e.Index == 0 || e.Index != entries[0].Index+uint64(i) {
			return 0, fmt.Errorf("%w: entry %d of shard %d at position %d of an append that starts at %d", ErrGap, e.Index, s.id, i, entries[0].Index)
		}
		sums = append(sums, payloadSum(e.Data, e.Extensions))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.usable(); err != nil {
		return 0, err
	}
	if from := entries[0].Index; from != s.next {
		if s.first != s.next {
			return 0, fmt.Errorf("%w: entry %d of shard %d after %d", ErrGap, from, s.id, s.next-1)
		}
		// The empty log restarts at a new index, so write a reset record: the prefix truncation that emptied it may not be on disk yet.
		w.record(recordHeader{typ: recordReset, shard: s.id, index: from}, nil, nil)
		s.drop(from, from)
	}
	var lsn LSN
	for i := range entries {
		e := &entries[i]
		h := recordHeader{
			payloadSum: sums[i], dataLen: uint32(len(e.Data)), auxLen: uint32(len(e.Extensions)), typ: recordEntry,
			entryType: e.Type, shard: s.id, index: e.Index, term: e.Term, appendedAt: unixNano(e.AppendedAt),
		}
		w.reserve(h.size())
		var loc location
		loc, lsn = w.put(h, e.Data, e.Extensions)
		s.push(e, loc, lsn)
	}
	w.ring.evict(w.Durable())
	w.signal()
	return lsn, nil
}

// push makes an appended entry readable. Called with WAL.mu.
func (s *Shard) push(e *Entry, loc location, lsn LSN) {
	s.mu.Lock()
	s.locs.push(loc)
	if s.recent.len() == 0 {
		s.recentFirst = e.Index
	}
	s.recent.push(cachedEntry{*e, lsn})
	bytes := s.recent.at(s.recent.len() - 1).bytes()
	s.next = e.Index + 1
	s.mu.Unlock()
	loc.seg.live++
	loc.seg.liveBytes += int64(loc.size)
	s.w.ring.bytes += bytes
	s.w.ring.refs.push(ringRef{s, lsn})
}

// Forget evicts the oldest cached entries, up to index through, until the cache holds at most keep bytes. Later reads of them go to disk.
// Entries that are not durable stay cached. The log itself is unchanged.
func (s *Shard) Forget(through uint64, keep int64) {
	w := s.w
	w.mu.Lock()
	defer w.mu.Unlock()
	durable := w.Durable()
	s.mu.Lock()
	n := 0
	for w.ring.bytes > keep && n < s.recent.len() && s.recentFirst+uint64(n) <= through && s.recent.at(n).lsn <= durable {
		w.ring.bytes -= s.recent.at(n).bytes()
		n++
	}
	s.recent.dropFront(n)
	s.recentFirst += uint64(n)
	s.mu.Unlock()
	if n > 0 {
		w.ring.evict(durable)
	}
}

// drop shrinks the log to [first, next), which is either empty or within its current range. Called with WAL.mu.
func (s *Shard) drop(first, next uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if first == next {
		s.releaseLocations(0, s.locs.len())
		s.locs.dropFront(s.locs.len())
		s.forgetRecent(0, s.recent.len())
		s.recent.dropFront(s.recent.len())
		s.first, s.next = first, next
		return
	}
	if n := int(s.next - next); n > 0 {
		s.releaseLocations(s.locs.len()-n, s.locs.len())
		s.locs.cutBack(s.locs.len() - n)
		n = min(n, s.recent.len())
		s.forgetRecent(s.recent.len()-n, s.recent.len())
		s.recent.cutBack(s.recent.len() - n)
		s.next = next
	}
	if n := int(first - s.first); n > 0 {
		s.releaseLocations(0, n)
		s.locs.dropFront(n)
		if first > s.recentFirst {
			n = min(int(first-s.recentFirst), s.recent.len())
			s.forgetRecent(0, n)
			s.recent.dropFront(n)
			s.recentFirst += uint64(n)
		}
		s.first = first
	}
}

// releaseLocations subtracts the locations [i, j) from their segments' live counts.
func (s *Shard) releaseLocations(i, j int) {
	for ; i < j; i++ {
		loc := s.locs.at(i)
		loc.seg.live--
		loc.seg.liveBytes -= int64(loc.size)
	}
}

func (s *Shard) forgetRecent(i, j int) {
	for ; i < j; i++ {
		s.w.ring.bytes -= s.recent.at(i).bytes()
	}
}

// TruncateSuffix drops the entries from an index on. It takes effect at once, is ordered before later appends on disk, and is durable once
// the returned LSN is.
func (s *Shard) TruncateSuffix(from uint64) (LSN, error) {
	w := s.w
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.usable(); err != nil {
		return 0, err
	}
	if from >= s.next || s.first == s.next {
		return w.Written(), nil
	}
	if from <= s.first {
		// All entries are dropped, so write a reset record instead of a truncate record. Prefix truncations reach the disk only later, so
		// after a crash a truncate record could leave older entries behind.
		return s.reset(max(from, 1)), nil
	}
	lsn := w.record(recordHeader{typ: recordTruncate, shard: s.id, index: from}, nil, nil)
	s.drop(s.first, from)
	w.releaseOld()
	w.signal()
	return lsn, nil
}

// TruncatePrefix drops the entries up to and including an index. It does not wait for the disk, so some may reappear after a crash.
// Obsolete segments are freed once a state record that excludes them is durable.
func (s *Shard) TruncatePrefix(through uint64) error {
	w := s.w
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.usable(); err != nil {
		return err
	}
	if through < s.first || s.first == s.next {
		return nil
	}
	if through >= s.next-1 {
		s.drop(s.next, s.next)
	} else {
		s.drop(through+1, s.next)
	}
	w.releaseOld()
	w.prealloc.wake() // wake the preallocator: the oldest segment may now have few enough live entries to copy them out and free it
	return nil
}

// Reset drops all entries and keeps the commit index. The next append may start at next, or at any other index.
func (s *Shard) Reset(next uint64) (LSN, error) {
	w := s.w
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.usable(); err != nil {
		return 0, err
	}
	return s.reset(max(next, 1)), nil
}

// reset drops all entries, so that the log may continue at next. WAL.mu is held.
func (s *Shard) reset(next uint64) LSN {
	w := s.w
	lsn := w.record(recordHeader{typ: recordReset, shard: s.id, index: next}, nil, nil)
	s.drop(next, next)
	w.releaseOld()
	w.signal()
	return lsn
}

// SetStable atomically sets a small value and waits until it is durable. A nil value removes the key. After an error, the new value may
// still appear at the next start.
func (s *Shard) SetStable(key string, value []byte) error {
	lsn, err := s.setStable(key, value)
	if err != nil {
		return err
	}
	return s.w.WaitDurable(lsn, nil)
}

func (s *Shard) setStable(key string, value []byte) (LSN, error) {
	w := s.w
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.usable(); err != nil {
		return 0, err
	}
	if n := w.stateBytes + 8 + len(key) + len(value); n > w.stateMax() {
		return 0, fmt.Errorf("%w: all stable values would take %d bytes of at most %d", ErrTooLarge, n, w.stateMax())
	}
	h := recordHeader{typ: recordStable, shard: s.id}
	if value == nil {
		h.entryType = stableRemoved
	}
	lsn := w.record(h, value, []byte(key))
	s.applyStable(key, value)
	w.stateBytes = w.state(0).size()
	w.signal()
	return lsn, nil
}

// stableRemoved is the value of the field entryType in a record that removes a stable value instead of setting it.
const stableRemoved = 1

func (s *Shard) applyStable(key string, value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if value == nil {
		delete(s.stable, key)
		return
	}
	s.stable[key] = append([]byte{}, value...)
}

// Stable returns a copy of a stable value, nil when there is none. A value being set may show before it is durable.
func (s *Shard) Stable(key string) []byte {
	s.mu.RLock()
	defer s.mu.RUnlock()
	v, ok := s.stable[key]
	if !ok {
		return nil
	}
	return append([]byte{}, v...)
}

// StageCommit records that the entries up to index are committed. The index is written with the next batch and never triggers a write
// itself. A lower index than before is ignored.
func (s *Shard) StageCommit(index uint64) {
	for {
		old := s.staged.Load()
		if index <= old || s.staged.CompareAndSwap(old, index) {
			return
		}
	}
}

// Committed returns the latest staged commit index, or after Open the latest one on disk. It may be outside the range of the log's entries.
func (s *Shard) Committed() uint64 { return s.staged.Load() }
