package worker

import (
	"context"
	"sync"
)

// A Gate lets the workers that share it run a message alone. It counts their polls and leases. Once it is closed, it admits no
// poll until all of those have ended. The zero value is open.
type Gate struct {
	mu     sync.Mutex
	inside int
	// period is nil while nothing is inside.
	period *period
}

// A period lasts while a Gate is in use.
type period struct {
	// open ends when the gate closes.
	open  context.Context
	close context.CancelFunc
	// alone ends when one lease is left behind the closed gate.
	alone    context.Context
	setAlone context.CancelFunc
	over     chan struct{}
}

// enter waits until the gate is open, and counts the caller. It returns nil if ctx ends first.
func (g *Gate) enter(ctx context.Context) *period {
	for {
		g.mu.Lock()
		if g.period == nil {
			g.period = &period{over: make(chan struct{})}
			g.period.open, g.period.close = context.WithCancel(context.Background())
			g.period.alone, g.period.setAlone = context.WithCancel(context.Background())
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
	}
}

// close reports false if the gate is closed already. The caller is inside.
func (g *Gate) close() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	open := g.period.open.Err() == nil
	g.period.close()
	return open
}
