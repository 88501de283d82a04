package wal

import (
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/wal/disk"
)

// A sync into an unwritten extent must also make the file's metadata durable. That takes three requests instead of one,
// which triples its time on a cloud volume. So a batch that reaches an unwritten extent is written together with zeros,
// and the following batches overwrite those:
//
//	│ batch, and zeros up to zeroBytes              │ batch, and zeros …
//	│       │ batch │ batch │ batch │ …     │ batch │
//	└─────────────────── one cycle ─────────────────┘
//
// The zeros add no sync, and cannot arrive late, because they are part of the batch's own write. No batch has been written
// there (invariant 2), so after a crash those blocks hold zeros or garbage, and recovery ignores both.
//
// They do take bandwidth, so the log compares the mean sync of each cycle with that of a batch without zeros.
const (
	// zeroBytes makes less than one in a hundred of the smallest batches wait for some node's zeros.
	zeroBytes = 2 << 20
	// A cycle of larger batches has too few to save anything.
	zeroBatchMax = zeroBytes / 4
	// zeroBytesSlow is the cycle for larger batches on a disk so slow that even the largest batch mostly waits for its requests.
	zeroBytesSlow = 4 * limits.WALRecordBytesMax
	// After every plainEvery cycles, a few batches go without zeros, to measure them again.
	plainEvery = 32
	// Zeroing pauses after lossesMax cycles in a row that were slower, until the log has synced for lossShare times what the
	// last one lost. That bounds the cost of trying again. pauseMax keeps a stall from counting for long.
	lossesMax = 2
	lossShare = 50
	pauseMax  = 10 * time.Second
)

// zeroer decides which batches are written with zeros. It is guarded by WAL.commitMu.
type zeroer struct {
	// plain has the times of the last batches that were written into unwritten extents without zeros, and measured counts those
	// since the last plainEvery cycles.
	plain            [3]time.Duration
	measured, cycles int

	// spent and batches are the sums of the current cycle, if there is one.
	spent   time.Duration
	batches int
	losses  int
	pause   time.Duration

	// sizes has those of the last batches. A small batch among large ones would begin a cycle that saves nothing.
	sizes [3]int64

	// buf is all zeros between two writes, and nil until the first.
	buf []byte
}

// begin returns the size of the cycle that a batch begins when it reaches an unwritten extent, or 0 if it goes without zeros.
// batchMax is the size of batch that the disk's measured latency calls for.
func (z *zeroer) begin(size, batchMax int64) int64 {
	z.endCycle()
	switch {
	case z.measured < len(z.plain) || z.pause > 0:
		return 0
	case max(size, slices.Max(z.sizes[:])) <= zeroBatchMax:
		return zeroBytes
	case batchMax == limits.WALRecordBytesMax:
		return zeroBytesSlow
	}
	return 0
}

func (z *zeroer) endCycle() {
	if z.batches == 0 {
		return
	}
	plain := z.plain
	slices.Sort(plain[:])
	lost := z.spent - time.Duration(z.batches)*plain[len(plain)/2]
	z.spent, z.batches = 0, 0
	z.cycles++
	if z.cycles%plainEvery == 0 {
		z.measured = 0
	}
	if lost < 0 {
		z.losses = 0
		return
	}
	z.losses++
	if z.losses >= lossesMax {
		z.pause = min(lossShare*lost+1, pauseMax)
	} else {
		z.measured = 0 // the disk or the batches may have changed
	}
}

// buffer returns n zeros. Only the buffer of an ordinary cycle is kept.
func (z *zeroer) buffer(n int64) []byte {
	if n > zeroBytes {
		return disk.Aligned(int(n))
	}
	if int64(len(z.buf)) < n {
		z.buf = disk.Aligned(int(n))
	}
	return z.buf[:n]
}

// writeKind says where a batch was written.
type writeKind uint8

const (
	overwrite writeKind = iota
	unwritten
	withZeros
)

// observe records how long a batch of that size took to write and sync.
func (z *zeroer) observe(kind writeKind, size int64, took time.Duration) {
	z.sizes = [...]int64{size, z.sizes[0], z.sizes[1]}
	switch {
	case kind == unwritten:
		z.plain[z.measured%len(z.plain)] = took
		z.measured, z.pause = z.measured+1, max(z.pause-took, 0)
	case kind == withZeros || z.batches > 0 && z.batches < zeroBytes/blockSize: // later ones are in reused segments
		z.spent, z.batches = z.spent+took, z.batches+1
	}
}

// writeBatch writes the padded bytes of a batch, with zeros if they pay, and syncs them. w.commitMu is held.
func (w *WAL) writeBatch(seg *segment, data []byte, off int64) (took time.Duration, err error) {
	z, size, kind := &w.zeroer, int64(len(data)), overwrite
	if off+size > seg.zeroed {
		kind = unwritten
		if room := min(z.begin(size, batchBytesAt(w.SyncTime())), seg.size-off); room > size {
			buf := z.buffer(room)
			copy(buf, data)
			defer clear(buf[:size])
			kind, data = withZeros, buf
		}
	}
	start := time.Now()
	if _, err := seg.file.WriteAt(data, off); err != nil {
		return 0, fmt.Errorf("write %s at %d: %w", seg.path, off, err)
	}
	if err := seg.file.Sync(); err != nil {
		return 0, fmt.Errorf("sync %s: %w", seg.path, err)
	}
	took = time.Since(start)
	seg.zeroed = max(seg.zeroed, off+int64(len(data)))
	if w.opts.stepped { // crash tests must not depend on the clock
		z.observe(kind, size, map[writeKind]time.Duration{overwrite: 1, unwritten: 3, withZeros: 4}[kind])
	} else {
		z.observe(kind, size, took)
	}
	return took, nil
}
