package wal

import (
	"fmt"
	"sync"

	"tercet.dev/tercet/wal/disk"
)

// A sync into an unwritten extent must also make the file's metadata durable, which slows a small sync by about half. So after
// zeroAfter consecutive batches of at most zeroBatchMax bytes, the committer writes zeros over the next zeroBytes of a newly allocated
// segment. Larger batches would lose as much by writing each block twice, and a busy log has single small batches between them.
const (
	zeroAfter    = 16
	zeroBatchMax = 8 << 10
	zeroBytes    = 256 << 10
)

var zeros = sync.OnceValue(func() []byte { return disk.Aligned(zeroBytes) })

// zeroAhead zero-fills the blocks after the segment's last batch if another batch of that size would reach an unwritten extent. It runs
// after the batch was reported durable, so it usually overlaps with the response. No batch has been written there (invariant 2), so
// after a crash the blocks hold zeros or stale data, and recovery ignores both. w.commitMu is held.
func (w *WAL) zeroAhead(seg *segment, batchBytes int64) error {
	if w.smallBatches++; batchBytes > zeroBatchMax {
		w.smallBatches = 0
	}
	end := seg.synced.Load()
	from := max(end, seg.zeroed)
	n := min(zeroBytes, seg.size-from)
	if w.smallBatches < zeroAfter || end+batchBytes <= seg.zeroed || n == 0 {
		return nil
	}
	if _, err := seg.file.WriteAt(zeros()[:n], from); err != nil {
		return fmt.Errorf("zero-fill %s at %d: %w", seg.path, from, err)
	}
	if err := seg.file.Sync(); err != nil {
		return fmt.Errorf("sync %s: %w", seg.path, err)
	}
	seg.zeroed = from + n
	return nil
}
