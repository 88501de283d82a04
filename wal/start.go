package wal

import (
	"errors"
	"fmt"
	"io/fs"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/wal/disk"
)

// startWriting makes a recovered log writable. It continues the last segment if it can, so that a restart takes no disk space, and otherwise
// starts a new one. Either way the first batch is a state record, and stale segments are freed only when that is durable.
func (w *WAL) startWriting(f *recovered) error {
	if err := w.collectSpares(f); err != nil {
		return err
	}
	resume := w.canResume(f)
	keep := 0
	if !resume && w.opts.SegmentSize < w.opts.growFrom {
		keep = 1 // keep one spare segment file, because the log must start a new segment and that needs a full-size file
	}
	if err := w.prealloc.releaseSpares(keep); err != nil {
		return err
	}
	w.head, w.nextSegment = f.list.head, f.chain.maxID+1
	w.planGrowth(w.nextSegment)
	w.prealloc.wanted = w.nextSegment
	if resume {
		if err := w.resume(f.tail); err != nil {
			return err
		}
	} else {
		w.mu.Lock()
		w.beginSegment(f.lastID, uint64(f.tail.end))
		w.mu.Unlock()
	}
	if _, err := w.commitOnce(false); err != nil {
		return err
	}
	for _, stale := range f.chain.stale {
		w.prealloc.freePath(w.path(segmentName(stale)))
	}
	return nil
}

// collectSpares puts the spare and unused segment files into the pool for reuse, and removes temporary files.
func (w *WAL) collectSpares(f *recovered) error {
	for _, n := range f.list.pool {
		w.prealloc.poolSeq = n + 1
		w.prealloc.addPool(w.path(poolName(n)))
	}
	for _, name := range f.list.temps {
		if err := w.fs.Remove(w.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	for _, unused := range f.chain.unused {
		w.prealloc.addPool(w.path(segmentName(unused)))
	}
	return nil
}

// canResume reports whether the last segment can be continued: it ends with a whole batch, has room for a state record and a marker, and
// has no other hard link, which could be a copy of the closed log.
func (w *WAL) canResume(f *recovered) bool {
	if len(w.segs) == 0 || !f.tail.clean {
		return false
	}
	seg := w.segs[len(w.segs)-1]
	if f.tail.end+disk.AlignUp(batchHeaderSize+recordHeaderSize+int64(w.stateBytes))+blockSize > seg.size {
		return false
	}
	links, err := w.fs.Links(seg.path)
	return err == nil && links == 1
}

// resume continues the last segment after its last batch.
//
// A crash may have persisted later blocks of a batch without its header. The checksums of their records are valid at those offsets, so they
// could be mistaken for the rest of a new batch that a second crash tears. resume therefore first zeroes and syncs the space that the
// largest possible batch would cover.
func (w *WAL) resume(tail scanResult) error {
	seg := w.segs[len(w.segs)-1]
	end := min(tail.end+disk.AlignUp(batchHeaderSize+limits.WALRecordBytesMax), seg.size)
	zeros := disk.Aligned(int(end - tail.end))
	if _, err := seg.file.WriteAt(zeros, tail.end); err != nil {
		return fmt.Errorf("clear the tail of %s: %w", seg.path, err)
	}
	if err := seg.file.Sync(); err != nil {
		return fmt.Errorf("sync %s: %w", seg.path, err)
	}
	seg.synced.Store(tail.end)
	seg.limit, seg.zeroed = seg.size, end
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tail.seg, w.tail.off, w.tail.prev = seg, tail.end, tail.last
	w.cur = w.newBatch(recordHeaderSize + int64(w.stateBytes))
	w.putState(w.oldestNeeded())
	return nil
}

// headroom is the free disk space that the log's spare segment files must leave, so that the other users of the disk, such as the store,
// can start.
func (w *WAL) headroom() int64 { return min(w.opts.Reserve, w.opts.SegmentSize) }

// releaseSpares deletes spare segment files, down to keep, until the disk has enough free space for its other users to start
// (WAL.headroom). Called before the preallocator runs.
func (k *preallocator) releaseSpares(keep int) error {
	w := k.w
	for len(k.pool) > keep && w.headroom() > 0 {
		free, err := w.fs.Free(w.opts.Dir)
		if err != nil {
			return fmt.Errorf("free space: %w", err)
		}
		if free >= w.headroom() {
			break
		}
		w.log.Warn("disk full: deleting a spare segment", "dir", w.opts.Dir, "free", free)
		if err := w.fs.Remove(k.pool[0].path); err != nil {
			return fmt.Errorf("remove %s: %w", k.pool[0].path, err)
		}
		k.pool = k.pool[1:]
		// A journaling file system reuses the blocks only after the removal is committed.
		if err := w.fs.SyncDir(w.opts.Dir); err != nil {
			return fmt.Errorf("sync %s: %w", w.opts.Dir, err)
		}
	}
	return nil
}
