package wal

import (
	"errors"
	"io"
	"io/fs"
	"slices"
	"syscall"
)

// Scrub reads the durable part of every segment in use from the disk and verifies its checksums. pace is called with the size of each batch,
// and its error ends the scrub. The first damage is returned as a *CorruptionError. Unlike a read, Scrub does not poison the log, so the
// caller may still free the segment: see Rotate.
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

// needs reports whether the newest state record includes a segment.
func (w *WAL) needs(seg *segment) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return seg.id >= w.oldest
}

// scrubSegment opens the file again by name, to notice a missing one and to bypass the page cache.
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
		if sc, err = newScanner(f, seg.id, w.stream); err == nil {
			result, err = sc.scan(end, pacer(pace))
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

// pacer is a visitor that only limits the rate of a scan.
type pacer func(bytes int) error

func (p pacer) batch(h *batchHeader) error { return p(max(int(h.used), blockSize)) }

func (pacer) record(*scannedRecord) error { return nil }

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
