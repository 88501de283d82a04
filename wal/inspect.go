package wal

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sort"
	"time"

	"tercet.dev/tercet/wal/disk"
)

// Record is one record of a log as Dump shows it.
type Record struct {
	// Segment is the segment's number, Offset the record's position in that file, and Bytes its size.
	Segment uint64 `json:"segment"`
	Offset  int64  `json:"offset"`
	Bytes   int64  `json:"bytes"`
	// Batch is the offset of the record's batch, and WrittenAt the time when the batch was written.
	Batch     int64     `json:"batch"`
	WrittenAt time.Time `json:"written_at"`
	// Kind is entry, rewrite, truncate, reset, stable, commit, state, or marker for a batch without records.
	Kind  string `json:"kind"`
	Shard uint16 `json:"shard"`
	// Index is the index of the entry, or the one that the record refers to. Term, Type and AppendedAt are set only for entries.
	Index      uint64    `json:"index,omitempty"`
	Term       uint64    `json:"term,omitempty"`
	Type       uint8     `json:"type,omitempty"`
	AppendedAt time.Time `json:"appended_at,omitzero"`
	// Key is the key of a stable record.
	Key string `json:"key,omitempty"`
	// Data is the entry's data or the stable value. It is valid only until the callback returns.
	Data []byte `json:"-"`
	// Shards is the content of a state record.
	Shards []ShardSummary `json:"shards,omitempty"`
}

// ShardSummary is one shard's state after replaying the log.
type ShardSummary struct {
	Shard uint16 `json:"shard"`
	// First and Last are the bounds of the log, 0 and 0 when it is empty.
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
	// Commit is the newest recorded commit index.
	Commit uint64 `json:"commit"`
	// Stable are the keys of the stable values.
	Stable []string `json:"stable,omitempty"`
}

// SegmentReport is what Verify found in one segment.
type SegmentReport struct {
	Segment uint64 `json:"segment"`
	File    string `json:"file"`
	// Batches and Records count what was readable, which ends at offset End.
	Batches int   `json:"batches"`
	Records int   `json:"records"`
	End     int64 `json:"end"`
}

// Report is what Verify found.
type Report struct {
	Segments []SegmentReport `json:"segments"`
	Shards   []ShardSummary  `json:"shards"`
	// TornFile and TornOffset locate the torn write that the next start would discard. TornFile is empty if there is none.
	TornFile   string `json:"torn_file,omitempty"`
	TornOffset int64  `json:"torn_offset,omitempty"`
	// Spare lists the files that are not part of the log: preallocated, freed, or left by a crash.
	Spare []string `json:"spare,omitempty"`
	// Corruption is the damage found, nil when the log is sound. A log with damage is not opened.
	Corruption *CorruptionError `json:"corruption,omitempty"`
}

// Dump calls fn for every record of a stopped node's log, in order, without modifying it. It returns fn's error, or a *CorruptionError at
// the first damage; a torn tail is not an error. It fails with disk.ErrLocked if the node is running. A nil fsys means disk.OS().
func Dump(fsys disk.FS, dir string, fn func(*Record) error) error {
	_, err := inspect(fsys, dir, fn)
	return err
}

// Peek calls fn for the records of the newest segment that has an entry, and of those after it. It takes no lock, so the
// node may be running, and it may miss the latest records. Within a segment the records are in order.
func Peek(dir string, fn func(*Record) error) error {
	p := &segmentOpener{fs: disk.OS(), dir: dir, mode: disk.ReadOnly}
	l, err := list(p.fs, dir)
	if err != nil {
		return fmt.Errorf("wal: list %s: %w", dir, err)
	}
	c, err := p.findChain(l)
	if err != nil {
		return wrapOpen(err)
	}
	hasEntry := false
	in := &inspector{report: &Report{Segments: make([]SegmentReport, 1)}, fn: func(r *Record) error {
		hasEntry = hasEntry || r.Kind == recordEntry.String()
		return fn(r)
	}}
	for _, segment := range slices.Backward(c.links) {
		file, sc, err := p.open(segment.id, c.stream)
		if err != nil {
			return err
		}
		_, err = sc.scan(segment.end, in)
		if err = errors.Join(err, file.Close()); err != nil || hasEntry {
			return err
		}
	}
	return nil
}

// Verify reads a stopped node's log as Open would, without modifying it. Corruption is returned in the report. The error is for a failed
// read, or disk.ErrLocked if the node is running.
func Verify(fsys disk.FS, dir string) (*Report, error) {
	r, err := inspect(fsys, dir, nil)
	if errors.As(err, &r.Corruption) {
		err = nil
	}
	return r, err
}

// inspector is a visitor that counts batches and records, and passes the records to fn.
type inspector struct {
	report *Report
	fn     func(*Record) error
	head   batchHeader
}

func (in *inspector) batch(h *batchHeader) error {
	in.head = *h
	seg := &in.report.Segments[len(in.report.Segments)-1]
	seg.Batches++
	seg.End = int64(h.offset) + disk.AlignUp(int64(h.used))
	if in.fn != nil && h.flags&flagMarker != 0 {
		return in.fn(&Record{
			Segment: h.segment, Offset: int64(h.offset), Batch: int64(h.offset), Bytes: batchHeaderSize,
			WrittenAt: fromUnixNano(h.time), Kind: "marker",
		})
	}
	return nil
}

func (in *inspector) record(r *scannedRecord) error {
	in.report.Segments[len(in.report.Segments)-1].Records++
	if in.fn == nil {
		return nil
	}
	out := Record{
		Segment: r.segment, Offset: r.off, Bytes: r.size(), Batch: int64(in.head.offset), WrittenAt: fromUnixNano(in.head.time),
		Kind: r.typ.String(), Shard: r.shard, Index: r.index, Term: r.term, Type: r.entryType,
		AppendedAt: fromUnixNano(r.appendedAt), Data: r.data,
	}
	switch r.typ {
	case recordStable:
		out.Key = string(r.aux)
	case recordState:
		out.Data = nil
		if st, ok := decodeState(r.data); ok {
			for i := range st.shards {
				out.Shards = append(out.Shards, st.shards[i].summary())
			}
		}
	}
	return in.fn(&out)
}

func (s *shardState) summary() ShardSummary {
	out := ShardSummary{Shard: s.id, Commit: s.commit}
	if s.first != s.next {
		out.First, out.Last = s.first, s.next-1
	}
	for _, kv := range s.stable {
		out.Stable = append(out.Stable, kv.key)
	}
	return out
}

func inspect(fsys disk.FS, dir string, fn func(*Record) error) (*Report, error) {
	if fsys == nil {
		fsys = disk.OS()
	}
	rep := &Report{}
	l, err := list(fsys, dir)
	if err != nil {
		return rep, fmt.Errorf("wal: list %s: %w", dir, err)
	}
	if l.lock {
		// Take the lock, because a log that is being written can look corrupt: a new batch may appear after the point where the scan
		// stopped. If locking fails for another reason, such as a read-only disk, no writer can be running either.
		lock, err := fsys.Lock(filepath.Join(dir, lockName))
		if errors.Is(err, disk.ErrLocked) {
			return rep, fmt.Errorf("wal: the log is in use, stop its node first: %w", err)
		}
		if err == nil {
			defer func() { _ = lock.Close() }()
		}
		if l, err = list(fsys, dir); err != nil {
			return rep, fmt.Errorf("wal: list %s: %w", dir, err)
		}
	}
	p := &segmentOpener{fs: fsys, dir: dir, mode: disk.ReadOnly}
	for _, n := range l.pool {
		rep.Spare = append(rep.Spare, poolName(n))
	}
	rep.Spare = append(rep.Spare, l.temps...)
	c, err := p.findChain(l)
	if err != nil {
		return rep, wrapOpen(err)
	}
	for _, id := range append(c.stale, c.unused...) {
		rep.Spare = append(rep.Spare, segmentName(id))
	}
	r := &replay{p: p, shards: make(map[uint16]*replayedShard), observer: &inspector{report: rep, fn: fn}}
	var file disk.File
	closeFile := func() error {
		if file == nil {
			return nil
		}
		f := file
		file = nil
		return f.Close()
	}
	tail, err := r.run(&c, func(l link) (*scanner, error) {
		if err := closeFile(); err != nil {
			return nil, err
		}
		f, sc, err := p.open(l.id, c.stream)
		if err != nil {
			return nil, err
		}
		file = f
		rep.Segments = append(rep.Segments, SegmentReport{Segment: l.id, File: p.path(l.id)})
		return sc, nil
	})
	end, torn := tail.end, tail.torn()
	if cerr := closeFile(); err == nil {
		err = cerr
	}
	ids := make([]int, 0, len(r.shards))
	for id := range r.shards {
		ids = append(ids, int(id))
	}
	sort.Ints(ids)
	for _, id := range ids {
		s := r.shards[uint16(id)]
		st := shardState{id: uint16(id), first: s.first, next: s.next, commit: s.commit}
		for k := range s.stable {
			st.stable = append(st.stable, keyValue{key: k})
		}
		sort.Slice(st.stable, func(i, j int) bool { return st.stable[i].key < st.stable[j].key })
		rep.Shards = append(rep.Shards, st.summary())
	}
	if err != nil {
		return rep, wrapOpen(err)
	}
	if n := len(rep.Segments); n > 0 {
		rep.Segments[n-1].End = end
		if torn {
			rep.TornFile, rep.TornOffset = rep.Segments[n-1].File, end
		}
	}
	return rep, nil
}
