package wal

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"tercet.dev/tercet/wal/disk"
)

func (w *WAL) path(name string) string { return filepath.Join(w.opts.Dir, name) }

// listing is what a log's directory holds, by kind, each sorted by number.
type listing struct {
	segments []uint64
	pool     []uint64
	temps    []string
	head     uint64 // the segment that the head file names, or 0
	lock     bool   // the directory has a lock file
}

func list(fsys disk.FS, dir string) (listing, error) {
	var l listing
	names, err := fsys.List(dir)
	if err != nil {
		return l, err
	}
	for _, name := range names {
		if id, ok := parseName(name, "", segmentSuffix); ok {
			l.segments = append(l.segments, id)
		} else if n, ok := parseName(name, poolPrefix, poolSuffix); ok {
			l.pool = append(l.pool, n)
		} else if id, ok := parseName(name, headPrefix, ""); ok {
			l.head = max(l.head, id)
		} else if len(name) > len(tempPrefix) && name[:len(tempPrefix)] == tempPrefix {
			l.temps = append(l.temps, name)
		} else if name == lockName {
			l.lock = true
		}
	}
	slices.Sort(l.segments)
	slices.Sort(l.pool)
	return l, nil
}

// chain is the result of sorting a log directory's segment files into those that belong to the log and those that do not. links are the
// former, oldest first.
type chain struct {
	links  []link
	stream uint64
	unused []uint64 // segments after the log's last one: they were preallocated, or their first batch was never synced
	stale  []uint64 // segments that lie before or between those of the log: they were freed or abandoned, and a crash undid their removal
	maxID  uint64
}

// link is one of the segments that form the log, as recovery finds them.
type link struct {
	id  uint64
	end int64 // the segment's end offset, as recorded in the next segment; -1 for the last segment
}

// segmentOpener opens segments for scanning: in the log's write mode for recovery, and read-only for inspection.
type segmentOpener struct {
	fs   disk.FS
	dir  string
	mode disk.Mode
}

func (p *segmentOpener) path(id uint64) string { return filepath.Join(p.dir, segmentName(id)) }

func (p *segmentOpener) open(id, stream uint64) (disk.File, *scanner, error) {
	f, err := p.fs.Open(p.path(id), p.mode)
	if err != nil {
		return nil, nil, err
	}
	sc, err := newScanner(f, id, stream)
	if err != nil {
		_ = f.Close()
		return nil, nil, fmt.Errorf("%s: %w", p.path(id), err)
	}
	return f, sc, nil
}

// with runs fn on a segment and closes it again.
func (p *segmentOpener) with(id, stream uint64, fn func(*scanner) error) error {
	f, sc, err := p.open(id, stream)
	if err != nil {
		return err
	}
	err = fn(sc)
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	var corrupt *CorruptionError
	if err != nil && !errors.As(err, &corrupt) {
		err = fmt.Errorf("%s: %w", p.path(id), err)
	}
	return err
}

func (p *segmentOpener) corrupt(id uint64, off int64, format string, args ...any) *CorruptionError {
	return &CorruptionError{File: p.path(id), Offset: off, Reason: fmt.Sprintf(format, args...), Remedy: Remedy}
}

// firstStateVisitor is a visitor that stops after a segment's first state record.
type firstStateVisitor struct{ state *logState }

var errStop = errors.New("stop")

func (h *firstStateVisitor) batch(*batchHeader) error { return nil }

func (h *firstStateVisitor) record(r *scannedRecord) error {
	if st, ok := decodeState(r.data); ok {
		h.state = &st
	}
	return errStop
}

// lastStateVisitor is a visitor that keeps a segment's last state record.
type lastStateVisitor struct{ state *logState }

func (v *lastStateVisitor) batch(*batchHeader) error { return nil }

func (v *lastStateVisitor) record(r *scannedRecord) error {
	if r.typ == recordState {
		if st, ok := decodeState(r.data); ok {
			v.state = &st
		}
	}
	return nil
}

// head returns a segment's first batch header and state record, or nil without an error if they are not valid.
func (s *scanner) head() (*batchHeader, *logState, error) {
	var v firstStateVisitor
	st, err := s.scan(-1, &v)
	if err != nil && !errors.Is(err, errStop) {
		return nil, nil, err
	}
	if st.first == nil || v.state == nil {
		return nil, nil, nil
	}
	return st.first, v.state, nil
}

// findChain determines which segments form the log. The last is the highest one with a valid first batch. Any valid batch in a higher
// segment is corruption, because a first batch is synced before the next is written. findChain then follows prevSeg back to the oldest
// segment that the newest state record needs.
func (p *segmentOpener) findChain(l listing) (chain, error) {
	c, ids := chain{}, l.segments
	last := len(ids) - 1
	if last >= 0 {
		c.maxID = ids[last]
	}
	var head *batchHeader
	for ; last >= 0; last-- {
		err := p.with(ids[last], 0, func(sc *scanner) (err error) {
			if sc.size < SegmentSizeMin || sc.size%blockSize != 0 {
				return p.corrupt(ids[last], sc.size, "the segment file is truncated")
			}
			head, _, err = sc.head()
			return err
		})
		if err != nil {
			return c, err
		}
		if head != nil {
			break
		}
	}
	if head != nil {
		c.stream = head.stream
	}
	for _, id := range ids[last+1:] {
		err := p.with(id, c.stream, func(sc *scanner) error {
			at, found, err := sc.findBatch(blockSize)
			if err == nil && found {
				return p.corrupt(id, 0, "the first batch is unreadable, but a later batch at offset %d shows that it was synced", at)
			}
			return err
		})
		if err != nil {
			return c, err
		}
		c.unused = append(c.unused, id)
	}
	if l.head != 0 && (head == nil || ids[last] < l.head) {
		return c, p.corrupt(l.head, 0, "the newest segment is missing or its first batch is unreadable, but the head file shows that it was synced")
	}
	if head == nil {
		return c, nil
	}
	var newest lastStateVisitor
	if err := p.with(ids[last], c.stream, func(sc *scanner) error {
		_, err := sc.scan(-1, &newest)
		return err
	}); err != nil {
		return c, err
	}
	oldest := newest.state.oldest
	have := make(map[uint64]bool, last+1)
	for _, id := range ids[:last+1] {
		have[id] = true
	}
	id, end := ids[last], int64(-1)
	for {
		c.links = append(c.links, link{id, end})
		delete(have, id)
		if id <= oldest {
			break
		}
		if head.prevSeg == 0 {
			return c, p.corrupt(id, 0, "the log needs segments from %d on, but this one has no predecessor", oldest)
		}
		next := head.prevSeg
		end = int64(head.prevEnd)
		if next >= id {
			return c, p.corrupt(id, 0, "the header names an invalid previous segment, %d", next)
		}
		if !have[next] {
			return c, &CorruptionError{File: p.path(next), Reason: "the segment is missing", Remedy: Remedy}
		}
		if err := p.with(next, c.stream, func(sc *scanner) (err error) {
			head, _, err = sc.head()
			if err == nil && head == nil {
				return p.corrupt(next, 0, "the first batch is unreadable, but segment %d shows that it was synced", id)
			}
			return err
		}); err != nil {
			return c, err
		}
		id = next
	}
	for i, j := 0, len(c.links)-1; i < j; i, j = i+1, j-1 {
		c.links[i], c.links[j] = c.links[j], c.links[i]
	}
	for id := range have {
		c.stale = append(c.stale, id)
	}
	slices.Sort(c.stale)
	return c, nil
}

// replay rebuilds the shards' logs from the segments' records. It serves recovery and the inspector.
type replay struct {
	p       *segmentOpener
	shards  map[uint16]*replayedShard
	state   bool // a state record has been read
	records int
	bytes   int64
	// locate converts a record to its location. It is nil if the entries will not be read.
	locate func(r *scannedRecord) location
	// observer, if not nil, also visits every batch and record.
	observer visitor
}

// replayedShard is a shard's log during replay. Entries [firstRead, next) have been read. Entries [first, firstRead) exist according to the
// first state record, but their segments have been freed. Each of those must appear later in the log as a relocated copy, which is recorded
// in moved.
type replayedShard struct {
	first, firstRead, next uint64

	moved  map[uint64]location
	locs   fifo[location]
	commit uint64
	stable map[string][]byte
}

func (p *replay) shard(id uint16) *replayedShard {
	s := p.shards[id]
	if s == nil {
		s = &replayedShard{stable: make(map[string][]byte), moved: make(map[uint64]location)}
		p.shards[id] = s
	}
	return s
}

// reset drops all of the shard's replayed entries; its log continues at next.
func (s *replayedShard) reset(next uint64) {
	clear(s.moved)
	s.locs = fifo[location]{}
	s.first, s.firstRead, s.next = next, next, next
}

// truncate drops the entries from next on.
func (s *replayedShard) truncate(next uint64) {
	if next < s.firstRead {
		s.firstRead = next // from now on, ignore relocated copies of the truncated entries
	}
	s.locs.cutBack(int(next - s.firstRead))
	s.next = next
}

// dropBelow drops the entries below first.
func (s *replayedShard) dropBelow(first uint64) {
	if first > s.firstRead {
		s.locs.dropFront(int(first - s.firstRead))
		s.firstRead = first
	}
	s.first = first
}

// missing returns the first range of entries that no record was found for.
func (s *replayedShard) missing() (first, last uint64, any bool) {
	for first = s.first; first < s.firstRead; first++ {
		if _, ok := s.moved[first]; ok {
			continue
		}
		last = s.firstRead - 1
		for i := range s.moved {
			if i > first && i <= last {
				last = i - 1
			}
		}
		return first, last, true
	}
	return 0, 0, false
}

// locations returns the location of every entry. None may be missing.
func (s *replayedShard) locations() fifo[location] {
	if s.first == s.firstRead {
		return s.locs
	}
	var out fifo[location]
	for i := s.first; i < s.firstRead; i++ {
		out.push(s.moved[i])
	}
	for i := range s.locs.len() {
		out.push(*s.locs.at(i))
	}
	return out
}

func (p *replay) batch(h *batchHeader) error {
	p.bytes += disk.AlignUp(int64(h.used))
	if p.observer != nil {
		return p.observer.batch(h)
	}
	return nil
}

func (p *replay) record(r *scannedRecord) error {
	p.records++
	if p.observer != nil {
		if err := p.observer.record(r); err != nil {
			return err
		}
	}
	bad := func(format string, args ...any) error {
		e := p.p.corrupt(r.segment, r.off, format, args...)
		e.Shard = r.shard
		if r.typ == recordEntry || r.typ == recordRewrite {
			e.First, e.Last = r.index, r.index
		}
		return e
	}
	if r.typ == recordState {
		return p.applyState(r, bad)
	}
	s := p.shard(r.shard)
	var loc location
	if p.locate != nil && (r.typ == recordEntry || r.typ == recordRewrite) {
		loc = p.locate(r)
	}
	switch r.typ {
	case recordEntry:
		if r.index != s.next || r.index == 0 {
			if s.first != s.next || r.index == 0 {
				return bad("entry %d of shard %d follows %d", r.index, r.shard, int64(s.next)-1)
			}
			s.reset(r.index)
		}
		s.locs.push(loc)
		s.next++
	case recordRewrite:
		// Point the entry at its relocated copy. Ignore the copy if the entry is outside the log's range: it was truncated while being
		// copied.
		if r.index >= s.firstRead && r.index < s.next {
			*s.locs.at(int(r.index - s.firstRead)) = loc
		} else if r.index >= s.first && r.index < s.firstRead {
			s.moved[r.index] = loc
		}
	case recordTruncate:
		if r.index <= s.first || r.index > s.next {
			return bad("shard %d is truncated from %d on, but holds %d up to %d", r.shard, r.index, s.first, int64(s.next)-1)
		}
		s.truncate(r.index)
	case recordReset:
		s.reset(r.index)
	case recordStable:
		if r.entryType == stableRemoved {
			delete(s.stable, string(r.aux))
		} else {
			s.stable[string(r.aux)] = append([]byte{}, r.data...)
		}
	case recordCommit:
		s.commit = max(s.commit, r.index)
	}
	return nil
}

// applyState initialises the shards from the first state record (a snapshot of all shards' state), and checks each later one against the
// replayed state. A later one may differ only by a higher first index, because prefix truncations have no record of their own.
func (p *replay) applyState(r *scannedRecord, bad func(string, ...any) error) error {
	st, ok := decodeState(r.data)
	if !ok {
		return bad("a state record cannot be decoded")
	}
	first := !p.state
	p.state = true
	for i := range st.shards {
		in := &st.shards[i]
		s := p.shard(in.id)
		if first {
			s.reset(in.first)
			s.firstRead, s.next = in.next, in.next
			s.commit = in.commit
			for _, kv := range in.stable {
				s.stable[kv.key] = kv.value
			}
			continue
		}
		if in.first == in.next && s.first == s.next {
			s.reset(in.next)
		}
		if in.next != s.next || in.first < s.first {
			return bad("the state record gives shard %d the entries [%d, %d), but replay found [%d, %d)", in.id, in.first, in.next, s.first, s.next)
		}
		s.dropBelow(in.first)
		s.commit = max(s.commit, in.commit)
		if len(in.stable) != len(s.stable) {
			return bad("shard %d has %d stable values, but the state record has %d", in.id, len(s.stable), len(in.stable))
		}
		for _, kv := range in.stable {
			if v, ok := s.stable[kv.key]; !ok || string(v) != string(kv.value) {
				return bad("the stable value %q of shard %d differs from the state record", kv.key, in.id)
			}
		}
	}
	return nil
}

// checkComplete returns a *CorruptionError if the state lists an entry that no segment holds.
func (p *replay) checkComplete(c *chain) error {
	for id, s := range p.shards {
		if first, last, any := s.missing(); any {
			e := p.p.corrupt(c.links[0].id, 0, "entries that the log should hold are in none of its segments")
			e.Shard, e.First, e.Last = id, first, last
			return e
		}
	}
	return nil
}

// run replays the log's segments in order. It returns where and how the last segment ends.
func (p *replay) run(c *chain, open func(link) (*scanner, error)) (tail scanResult, err error) {
	for i, l := range c.links {
		sc, err := open(l)
		if err != nil {
			return scanResult{}, err
		}
		st, err := sc.scan(l.end, p)
		if err != nil {
			if _, ok := errors.AsType[*CorruptionError](err); ok {
				return scanResult{}, err
			}
			return scanResult{}, fmt.Errorf("%s: %w", p.p.path(l.id), err)
		}
		if i < len(c.links)-1 {
			if !st.clean {
				return scanResult{}, p.damaged(sc, l, st, fmt.Sprintf("segment %d shows that this data was synced", c.links[i+1].id))
			}
			continue
		}
		// Unreadable data at the end of the last segment is a torn write, unless a later valid batch proves that it was synced.
		at, found, err := sc.findBatch(st.next)
		if err != nil {
			return scanResult{}, fmt.Errorf("%s: %w", p.p.path(l.id), err)
		}
		if found {
			return scanResult{}, p.damaged(sc, l, st, fmt.Sprintf("the batch at %d shows that this data was synced", at))
		}
		tail = st
	}
	return tail, p.checkComplete(c)
}

// damaged builds the error for corruption in a segment, naming the affected entries as far as they can be determined.
func (p *replay) damaged(sc *scanner, l link, st scanResult, proof string) *CorruptionError {
	e := p.p.corrupt(l.id, st.end, "%s, and %s", st.reason, proof)
	// If the record's header is readable, it identifies the entry.
	if b, err := sc.bytes(st.end, recordHeaderSize); err == nil && st.end%blockSize != 0 {
		if h, ok := decodeRecordHeader(b, recordPosition{sc.stream, l.id, st.end}); ok && (h.typ == recordEntry || h.typ == recordRewrite) {
			e.Shard, e.First, e.Last = h.shard, h.index, h.index
			return e
		}
	}
	// The damaged entry is unknown, so report the gap between the last entry before the damage and the first one after it.
	at, found, err := sc.findBatch(st.next)
	if err == nil && found {
		after := &firstEntries{first: make(map[uint16]uint64)}
		sc.visitFrom(at, after)
		for id, first := range after.first {
			next := uint64(1)
			if s := p.shards[id]; s != nil {
				next = max(s.next, 1)
			}
			if first > next && (e.First == 0 || id < e.Shard) {
				e.Shard, e.First, e.Last = id, next, first-1
			}
		}
		if e.First != 0 {
			return e
		}
	}
	for id, s := range p.shards {
		if s.next > 0 && (e.First == 0 || id < e.Shard) {
			e.Shard, e.First, e.Last = id, s.next, 0
		}
	}
	return e
}

// firstEntries is a visitor that records each shard's first entry index.
type firstEntries struct{ first map[uint16]uint64 }

func (v *firstEntries) batch(*batchHeader) error { return nil }

func (v *firstEntries) record(r *scannedRecord) error {
	if _, ok := v.first[r.shard]; !ok && r.typ == recordEntry {
		v.first[r.shard] = r.index
	}
	return nil
}

// visitFrom visits the readable batches from an offset on. It is used only to improve an error message.
func (s *scanner) visitFrom(off int64, v visitor) {
	for {
		b, err := s.bytes(off, batchHeaderSize)
		if err != nil {
			return
		}
		h, ok, err := decodeBatchHeader(b, s.stream, s.segment, off)
		if err != nil || !ok || off+int64(h.used) > s.size {
			return
		}
		if _, _, reason, err := s.records(&h, off, -1, v); err != nil || reason != "" {
			return
		}
		off += disk.AlignUp(int64(h.used))
	}
}

// recovered is what reading the log at start found. It is needed to make the log writable.
type recovered struct {
	chain chain
	list  listing
	// lastID is the number of the log's last segment, or 0 for a new log. tail describes where and how that segment ends.
	lastID uint64
	tail   scanResult
}

// recover reads the log and changes nothing.
func (w *WAL) recover() (*recovered, error) {
	f := &recovered{}
	// Sync the directory first: a crashed process may have left unsynced names, which must not vanish after recovery has relied on them.
	if err := w.fs.SyncDir(w.opts.Dir); err != nil {
		return nil, fmt.Errorf("wal: sync %s: %w", w.opts.Dir, err)
	}
	var err error
	if f.list, err = list(w.fs, w.opts.Dir); err != nil {
		return nil, fmt.Errorf("wal: list %s: %w", w.opts.Dir, err)
	}
	p := &segmentOpener{fs: w.fs, dir: w.opts.Dir, mode: w.mode}
	if f.chain, err = p.findChain(f.list); err != nil {
		return nil, wrapOpen(err)
	}
	c := &f.chain
	w.stream = c.stream
	if w.stream == 0 {
		w.stream = w.opts.stream
	}
	segs := make(map[uint64]*segment)
	r := &replay{p: p, shards: make(map[uint16]*replayedShard)}
	r.locate = func(rec *scannedRecord) location {
		return location{seg: segs[rec.segment], off: uint32(rec.off), size: uint32(rec.size())}
	}
	f.tail, err = r.run(c, func(l link) (*scanner, error) {
		seg, sc, err := w.openSegment(p, l)
		segs[l.id] = seg
		return sc, err
	})
	if err != nil {
		return nil, wrapOpen(err)
	}
	if n := len(c.links); n > 0 {
		// After a process crash, the data just read may be only in a cache. Make it durable.
		lastSeg := w.segs[n-1]
		if err := lastSeg.file.Sync(); err != nil {
			return nil, fmt.Errorf("wal: sync %s: %w", lastSeg.path, err)
		}
		f.lastID, lastSeg.limit = lastSeg.id, f.tail.end
		if f.tail.torn() {
			w.recovery.TornFile, w.recovery.TornOffset = lastSeg.path, f.tail.end
		}
	}
	w.recovery.Segments, w.recovery.Records, w.recovery.Bytes = len(c.links), r.records, r.bytes
	for id, in := range r.shards {
		w.adoptShard(id, in)
	}
	w.stateBytes = w.state(0).size()
	return f, nil
}

// openSegment opens a recovered segment and appends it to the log's.
func (w *WAL) openSegment(p *segmentOpener, l link) (*segment, *scanner, error) {
	file, sc, err := p.open(l.id, w.stream)
	if err != nil {
		return nil, nil, err
	}
	seg := newSegment(w.opts.Dir, l.id, sc.size)
	seg.file, seg.limit = file, l.end
	seg.synced.Store(sc.size)
	w.segs = append(w.segs, seg)
	return seg, sc, nil
}

// adoptShard creates a shard from its recovered state.
func (w *WAL) adoptShard(id uint16, in *replayedShard) {
	s := w.shardLocked(id)
	s.first, s.next, s.locs, s.stable = in.first, in.next, in.locations(), in.stable
	s.staged.Store(in.commit)
	s.recordedCommit = in.commit
	for i := range s.locs.len() {
		loc := s.locs.at(i)
		loc.seg.live++
		loc.seg.liveBytes += int64(loc.size)
	}
}

// wrapOpen adds context to an error, except to a *CorruptionError, whose message is already complete.
func wrapOpen(err error) error {
	if _, ok := errors.AsType[*CorruptionError](err); ok {
		return err
	}
	return fmt.Errorf("wal: read the log: %w", err)
}
