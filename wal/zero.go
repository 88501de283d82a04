package wal

import (
	"cmp"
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
// They do take bandwidth, so the log compares the mean sync of each cycle with that of a batch without zeros. And the batch
// that carries them waits, so a cycle is either rare or short: its zeros then at most double the time of the write.
const (
	// zeroBytes makes about one in a hundred of the batches up to rareBatchMax wait for some node's zeros, for at most rareTime.
	zeroBytes    = 2 << 20
	rareBatchMax = zeroBytes / 256
	rareTime     = 100 * time.Millisecond
	// zeroTimeMax bounds the time that zeros add to any write, so that it stays below limits.StallMax if the bandwidth falls.
	zeroTimeMax = 250 * time.Millisecond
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

// timedWrite is a write into an unwritten extent, with its sync.
type timedWrite struct {
	bytes int64
	took  time.Duration
}

// bytesIn scales the write to a duration. Part of its time does not grow with its size, so a larger write takes less than that.
func (w timedWrite) bytesIn(d time.Duration) int64 { return w.bytes * int64(d) / int64(max(w.took, 1)) }

// zeroer decides which batches are written with zeros. It is guarded by WAL.commitMu.
type zeroer struct {
	// plain has the last batches that were written into unwritten extents without zeros, and measured counts those
	// since the last plainEvery cycles.
	plain            [3]timedWrite
	measured, cycles int
	// last is the last write with zeros.
	last timedWrite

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
	largest, most := max(size, slices.Max(z.sizes[:])), int64(zeroBytes)
	if largest > zeroBatchMax {
		most = zeroBytesSlow
	}
	if z.measured < len(z.plain) || z.pause > 0 || largest > zeroBatchMax && batchMax < limits.WALRecordBytesMax {
		return 0
	}
	plain := z.typical()
	added := plain.took
	if largest <= rareBatchMax {
		added = max(added, rareTime)
	}
	limit := plain.took + min(added, zeroTimeMax, (limits.StallMax-plain.took)/2)
	if cycle := min(max(plain.bytesIn(limit), z.last.bytesIn(limit)), most) &^ (blockSize - 1); cycle > size && limit > plain.took {
		return cycle
	}
	return 0
}

// typical returns the median of the batches without zeros.
func (z *zeroer) typical() timedWrite {
	plain := z.plain
	slices.SortFunc(plain[:], func(a, b timedWrite) int { return cmp.Compare(a.took, b.took) })
	return plain[len(plain)/2]
}

func (z *zeroer) endCycle() {
	if z.batches == 0 {
		return
	}
	lost := z.spent - time.Duration(z.batches)*z.typical().took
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

// observe records how long a batch of that size took to write and sync. written includes its zeros.
func (z *zeroer) observe(kind writeKind, size, written int64, took time.Duration) {
	z.sizes = [...]int64{size, z.sizes[0], z.sizes[1]}
	if kind == withZeros {
		z.last = timedWrite{written, took}
	}
	switch {
	case kind == unwritten:
		z.plain[z.measured%len(z.plain)] = timedWrite{size, took}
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
		z.observe(kind, size, int64(len(data)), map[writeKind]time.Duration{overwrite: 1, unwritten: 3, withZeros: 4}[kind])
	} else {
		z.observe(kind, size, int64(len(data)), took)
	}
	return took, nil
}
