package worker

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A Gate lets the workers that share it run a message alone. It counts their polls and leases. Once it is closed, it admits no
// poll until all of those have ended, or the message has given up waiting for that. The zero value is open.
type Gate struct {
	mu     sync.Mutex
	inside int
	// period is nil while nothing is inside.
	period   *period
	patience patience
	// handlers counts the running handlers.
	handlers atomic.Int64
}

// A period lasts while a Gate is in use, or until it is reopened.
type period struct {
	// open ends when the gate closes.
	open  context.Context
	close context.CancelFunc
	// alone ends when one lease is left behind the closed gate.
	alone    context.Context
	setAlone context.CancelFunc
	over     chan struct{}
}

func newPeriod() *period {
	p := &period{over: make(chan struct{})}
	p.open, p.close = context.WithCancel(context.Background())
	p.alone, p.setAlone = context.WithCancel(context.Background())
	return p
}

// enter waits until the gate is open, and counts the caller. It returns nil if ctx ends first.
func (g *Gate) enter(ctx context.Context) *period {
	for {
		g.mu.Lock()
		if g.period == nil {
			g.period = newPeriod()
		}
		p := g.period
		if p.open.Err() == nil {
			g.inside++
			g.mu.Unlock()
			return p
		}
		g.mu.Unlock()
		select {
		case <-p.over:
		case <-ctx.Done():
			return nil
		}
	}
}

// add changes the count. Only a caller that is inside may raise it.
func (g *Gate) add(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch g.inside += n; {
	case g.inside == 0:
		close(g.period.over)
		g.period = nil
	case g.inside == 1 && g.period.open.Err() != nil:
		g.period.setAlone()
		g.patience.succeeded()
	}
}

// close closes the gate for a caller that has entered in period p, and returns how long it may wait to be alone.
// It returns 0, and does nothing, if p has been closed already or the gate rests.
func (g *Gate) close(p *period, firstWait time.Duration) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	wait := g.patience.limit(firstWait, g.handlers.Load() > 0)
	if wait == 0 || p.open.Err() != nil {
		return 0
	}
	p.close()
	return wait
}

// reopen undoes a close whose wait was in vain. The caller is still inside.
func (g *Gate) reopen(wait time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.patience.waitedInVain(wait)
	close(g.period.over)
	g.period = newPeriod()
}
