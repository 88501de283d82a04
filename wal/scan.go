package wal

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"tercet.dev/tercet/wal/disk"
)

// scanWindow is how much of a segment is read at a time.
const scanWindow = 1 << 20

// scanner reads a segment file sequentially through a buffer, which is never larger than the file.
type scanner struct {
	file    disk.File
	size    int64
	segment uint64
	stream  uint64 // expected ID of the log directory; 0 accepts any

	buf   []byte
	start int64 // offset of buf[0]
}

func newScanner(f disk.File, segment, stream uint64) (*scanner, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	return &scanner{file: f, size: size, segment: segment, stream: stream}, nil
}

// bytes returns n bytes at an offset, fewer at the end of the file. They are valid until the next call.
func (s *scanner) bytes(off, n int64) ([]byte, error) {
	if off >= s.size || n <= 0 {
		return nil, nil
	}
	n = min(n, s.size-off)
	if off >= s.start && off+n <= s.start+int64(len(s.buf)) {
		return s.buf[off-s.start : off-s.start+n], nil
	}
	s.start = disk.AlignDown(off)
	want := min(max(scanWindow, disk.AlignUp(off+n)-s.start), s.size-s.start)
	if int64(cap(s.buf)) < want {
		s.buf = disk.Aligned(int(disk.AlignUp(want)))
	}
	s.buf = s.buf[:want]
	if got, err := s.file.ReadAt(s.buf, s.start); err != nil && (!errors.Is(err, io.EOF) || int64(got) < want) {
		s.buf = s.buf[:0]
		return nil, fmt.Errorf("read %d bytes at %d: %w", want, s.start, err)
	}
	return s.buf[off-s.start : off-s.start+n], nil
}

// scannedRecord is a record passed to a visitor. data and aux are valid only during the call.
type scannedRecord struct {
	recordHeader
	segment   uint64
	off       int64
	data, aux []byte
}

// visitor receives the batches and records of a scan. An error stops the scan and is returned unchanged.
type visitor interface {
	batch(h *batchHeader) error
	record(r *scannedRecord) error
}

type scanResult struct {
	// end is the offset up to which the segment is valid.
	end int64
	// clean is set if the scan reached the segment's expected end offset or, if no end was expected, stopped exactly between two batches.
	clean bool
	// next is the offset from which to search for valid batches after the point where the scan stopped.
	next int64
	// started is set if the data at the offset where the scan stopped shows that a batch was being written there.
	started bool
	reason  string
	// last is the offset of the last complete batch.
	last int64
	// first is the header of the batch at the head of the segment, if that is valid.
	first *batchHeader
}

// torn reports whether the scan ended at a write that was in progress.
func (st scanResult) torn() bool { return !st.clean || st.started }

// scan reads batches from the start of the segment up to offset end, or up to the last valid one if end is negative. Damage is described in
// the result. The error is for a failed read or from the visitor.
func (s *scanner) scan(end int64, v visitor) (scanResult, error) {
	st := scanResult{}
	off := int64(0)
	for {
		if off == end {
			st.end, st.clean, st.reason = off, true, "end"
			return st, nil
		}
		if end >= 0 && off > end {
			st.end, st.next, st.reason = end, off, "a batch extends past the end recorded in the next segment"
			return st, nil
		}
		b, err := s.bytes(off, batchHeaderSize)
		if err != nil {
			return st, err
		}
		h, ok, err := decodeBatchHeader(b, s.stream, s.segment, off)
		if err != nil {
			return st, err
		}
		if !ok {
			st.end, st.next, st.clean, st.reason = off, off+blockSize, end < 0, "no valid batch"
			if off < s.size {
				if b, err = s.bytes(off, blockSize); err != nil {
					return st, err
				}
				st.started = len(b) >= 4 && string(b[:4]) == string(magicBytes[:])
			}
			return st, nil
		}
		next := off + disk.AlignUp(int64(h.used))
		bad := ""
		switch {
		case int64(h.size) != s.size:
			bad = fmt.Sprintf("the file has %d bytes, but its batch header says %d", s.size, h.size)
		case next > s.size:
			bad = "a batch extends past the end of the file"
		case off > 0 && (int64(h.prevEnd) != st.last || h.prevSeg != 0):
			bad = "a batch does not follow the one before it"
		}
		if bad != "" {
			// A valid batch header that contradicts the data before it is corruption, not a torn write, because that data was already
			// synced.
			st.end, st.next, st.reason, st.started = off, off, bad, true
			return st, nil
		}
		if off == 0 {
			st.first = &h
			s.stream = h.stream
		}
		if err := v.batch(&h); err != nil {
			return st, err
		}
		pos, _, reason, err := s.records(&h, off, end, v)
		if err != nil {
			return st, err
		}
		if reason != "" {
			st.end, st.next, st.reason, st.started = pos, next, reason, true
			return st, nil
		}
		if pos == end {
			st.end, st.clean, st.reason = pos, true, "end"
			return st, nil
		}
		st.last, off = off, next
	}
}

var magicBytes = [4]byte{'T', 'W', 'B', '1'}

// records visits the records of the batch at off. It returns the offset after the last valid record, the number of valid records, and a
// reason if it stopped at damage.
func (s *scanner) records(h *batchHeader, off, end int64, v visitor) (pos int64, n uint32, reason string, err error) {
	pos = off + batchHeaderSize
	limit := off + int64(h.used)
	for n = 0; n < h.count; n++ {
		if pos == end {
			return pos, n, "", nil
		}
		b, err := s.bytes(pos, recordHeaderSize)
		if err != nil {
			return pos, n, "", err
		}
		rh, ok := decodeRecordHeader(b, recordPosition{s.stream, s.segment, pos})
		switch {
		case !ok || pos+recordHeaderSize > limit:
			return pos, n, "record header checksum mismatch", nil
		case pos+rh.size() > limit:
			return pos, n, "a record extends past its batch", nil
		case off == 0 && n == 0 && rh.typ != recordState:
			return pos, n, "a segment does not begin with a state record", nil
		}
		r := scannedRecord{recordHeader: rh, segment: s.segment, off: pos}
		if b, err = s.bytes(pos, rh.size()); err != nil {
			return pos, n, "", err
		}
		r.data = b[recordHeaderSize : recordHeaderSize+int64(rh.dataLen)]
		r.aux = b[recordHeaderSize+int64(rh.dataLen):]
		if payloadSum(r.data, r.aux) != rh.payloadSum {
			return pos, n, "record payload checksum mismatch", nil
		}
		if err := v.record(&r); err != nil {
			return pos, n, "", err
		}
		pos += rh.size()
	}
	if pos == end {
		return pos, n, "", nil
	}
	if pos != limit {
		return pos, n, "a batch does not end with its last record", nil
	}
	pad, err := s.bytes(pos, off+disk.AlignUp(int64(h.used))-pos)
	if err != nil {
		return pos, n, "", err
	}
	if slices.ContainsFunc(pad, func(c byte) bool { return c != 0 }) {
		return pos, n, "the padding after a batch is not zero", nil
	}
	return pos, n, "", nil
}

// findBatch looks for a valid batch of this segment at a block boundary from off on. Finding one proves that
// everything before it had been synced.
func (s *scanner) findBatch(off int64) (at int64, found bool, err error) {
	for off = disk.AlignUp(off); off < s.size; off += blockSize {
		b, err := s.bytes(off, batchHeaderSize)
		if err != nil {
			return 0, false, err
		}
		if _, ok, err := decodeBatchHeader(b, s.stream, s.segment, off); err != nil {
			return 0, false, err
		} else if ok {
			return off, true, nil
		}
	}
	return 0, false, nil
}
