package wal

import (
	"errors"
	"io"
	"io/fs"
	"slices"
	"syscall"

	"tercet.dev/tercet/wal/disk"
)

// Scrub reads the durable part of every segment in use from the disk and verifies its checksums. pace is called with the size of each read,
// and its error ends the scrub. The first damage is returned as a *CorruptionError. Unlike damage found by a read, it does not make the log
// refuse writes, so the caller can still free the segment with Rotate and a truncation.
func (w *WAL) Scrub(pace func(bytes int) error) error {
	w.mu.Lock()
	segs := slices.Clone(w.segs)
	w.mu.Unlock()
	for _, seg := range segs {
		if !w.needs(seg) || !seg.pin() {
			continue
		}
		err := w.scrubSegment(seg, pace)
		corrupt := errors.Is(err, ErrCorrupt)
		if corrupt {
			seg.damaged.Store(true)
		}
		seg.unpin()
		if err != nil && (!corrupt || w.needs(seg)) {
			return err
		}
	}
	return nil
}

// needs reports whether a segment is still part of the log, according to the newest state record.
func (w *WAL) needs(seg *segment) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return seg.id >= w.oldest
}

// scrubSegment verifies one segment. It opens the file again by name, to notice a missing one and to bypass the page cache.
func (w *WAL) scrubSegment(seg *segment, pace func(int) error) error {
	end := min(seg.synced.Load(), seg.limit)
	if end == 0 {
		return nil
	}
	var result scanResult
	f, err := w.fs.Open(seg.path, w.mode)
	if err == nil {
		defer func() { _ = f.Close() }() // nothing was written
		var sc *scanner
		if sc, err = newScanner(pacedFile{f, pace}, seg.id, w.stream); err == nil {
			result, err = sc.scan(end, noVisitor{})
		}
	}
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, io.EOF), errors.Is(err, syscall.EIO):
		result.reason = err.Error()
	case err != nil || result.clean:
		return err
	}
	return &CorruptionError{File: seg.path, Offset: result.end, Reason: result.reason, Remedy: Remedy}
}

// scrubReadBytes is the size of a scrub's reads. A sync may have to wait for one.
const scrubReadBytes = 64 << 10

// pacedFile splits reads into small ones, and calls pace before each.
type pacedFile struct {
	disk.File
	pace func(bytes int) error
}

func (f pacedFile) ReadAt(p []byte, off int64) (n int, err error) {
	for piece := range slices.Chunk(p, scrubReadBytes) {
		if err := f.pace(len(piece)); err != nil {
			return n, err
		}
		k, err := f.File.ReadAt(piece, off+int64(n))
		n += k
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

type noVisitor struct{}

func (noVisitor) batch(*batchHeader) error { return nil }

func (noVisitor) record(*scannedRecord) error { return nil }

// Rotate starts a new segment. Truncating all entries that were appended before then frees every earlier segment.
func (w *WAL) Rotate() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.usable(); err != nil {
		return err
	}
	if w.cur != nil {
		w.seal()
	}
	w.rotate()
	w.signal()
	return nil
}
