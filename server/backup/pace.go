package backup

import (
	"context"
	"time"

	"golang.org/x/time/rate"

	"tercet.dev/tercet/raft"
)

const (
	// paceBytes is the most that a backup reads in one burst. An fsync may have to wait behind it.
	paceBytes = 256 << 10
	// paceInterval is how often the rate is adjusted.
	paceInterval = 500 * time.Millisecond
	// The rate stays above 1/paceFloor of the limit, so that a backup finishes on a busy disk, and rises by 1/paceStep of the limit.
	paceFloor = 16
	paceStep  = 64
	// fastSyncSeconds is a latency that never counts as slow. Below it, scheduling noise dominates.
	fastSyncSeconds = 0.001
)

// pacer limits how fast a backup reads, by additive increase and multiplicative decrease. It halves the rate whenever the p99 of the
// log's recent fsyncs is over twice the p99 from before the backup.
type pacer struct {
	limiter *rate.Limiter // nil for no limit
	limit   float64
	stats   func() (raft.DiskStats, error)
	// slow is the p99, in seconds, above which the rate is halved.
	slow float64
	// previous was sampled at adjusted.
	previous raft.DiskStats
	adjusted time.Time
}

// newPacer returns a pacer for a limit in bytes per second. With 0 it never waits.
func newPacer(limit float64, stats func() (raft.DiskStats, error)) *pacer {
	p := &pacer{limit: limit, stats: stats, adjusted: time.Now()}
	if limit > 0 {
		p.limiter = rate.NewLimiter(rate.Limit(limit), paceBytes)
		p.previous, _ = stats() // after an error it is empty, and adjust reports the next one
		p.slow = max(2*syncP99(raft.DiskStats{}, p.previous), fastSyncSeconds)
	}
	return p
}

// wait blocks until the rate allows reading that many bytes.
func (p *pacer) wait(ctx context.Context, bytes int) error {
	if p.limiter == nil {
		return ctx.Err()
	}
	for ; bytes > 0; bytes -= paceBytes {
		if time.Since(p.adjusted) >= paceInterval {
			if err := p.adjust(); err != nil {
				return err
			}
		}
		if err := p.limiter.WaitN(ctx, min(bytes, paceBytes)); err != nil {
			return err
		}
	}
	return nil
}

// adjust sets the rate from the fsyncs since its last call.
func (p *pacer) adjust() error {
	now, err := p.stats()
	if err != nil {
		return err
	}
	current := float64(p.limiter.Limit())
	next := min(current+p.limit/paceStep, p.limit)
	if syncP99(p.previous, now) > p.slow {
		next = max(current/2, p.limit/paceFloor)
	}
	p.limiter.SetLimit(rate.Limit(next))
	p.previous, p.adjusted = now, time.Now()
	return nil
}

// syncP99 returns the p99, in seconds, of the fsyncs between two samples, or 0 if there were none. It interpolates within a bucket.
func syncP99(from, to raft.DiskStats) float64 {
	rank := 0.99 * float64(to.Syncs-from.Syncs)
	if rank == 0 {
		return 0
	}
	var lower, below float64
	for i, b := range to.SyncBuckets {
		count := float64(b.Count)
		if i < len(from.SyncBuckets) {
			count -= float64(from.SyncBuckets[i].Count)
		}
		if count >= rank {
			return lower + (b.Seconds-lower)*(rank-below)/(count-below)
		}
		lower, below = b.Seconds, count
	}
	return lower
}
