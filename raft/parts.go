package raft

import (
	"context"
	"runtime"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"tercet.dev/tercet/internal/limits"
)

// othersWindow is how long after a publish downloads of large messages stay rate-limited.
const othersWindow = 250 * time.Millisecond

// partPacer rate-limits downloads of large messages while other clients publish. Unthrottled, a few downloads use all CPUs and make
// small publishes a hundred times slower. It is safe for concurrent use.
type partPacer struct {
	limiter *rate.Limiter

	mu     sync.Mutex
	since  time.Time // start of the current window in which publishes are counted
	seen   uint64    // number of applied log entries with messages when the window began
	others bool      // whether the previous window had any publishes
}

func newPartPacer() *partPacer {
	perSecond := limits.PartBytesBesideOthers * runtime.GOMAXPROCS(0)
	return &partPacer{limiter: rate.NewLimiter(rate.Limit(perSecond), limits.PartBytes)}
}

// wait blocks until the next part of a large message may be sent. appended is the number of entries with messages that the node has
// applied.
func (p *partPacer) wait(ctx context.Context, now time.Time, appended uint64) error {
	p.mu.Lock()
	if now.Sub(p.since) >= othersWindow {
		p.others = appended != p.seen
		p.since, p.seen = now, appended
	}
	others := p.others
	p.mu.Unlock()
	if !others {
		return nil
	}
	return p.limiter.WaitN(ctx, limits.PartBytes)
}
