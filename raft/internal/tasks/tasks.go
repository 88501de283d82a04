// Package tasks tracks the goroutines of a node or a replica, so that closing it can wait for them.
package tasks

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// ErrClosed is returned by a wait that was interrupted by Stop.
var ErrClosed = errors.New("the node is closed")

// Group is a set of goroutines that stop together. Unlike with a sync.WaitGroup, it is safe to call Go while the group is stopping.
type Group struct {
	mu       sync.Mutex // keeps Go from starting a goroutine during Stop
	stopping atomic.Bool
	done     chan struct{}
	wg       sync.WaitGroup
}

// New returns a running group.
func New() *Group { return &Group{done: make(chan struct{})} }

// Go runs f on a goroutine that Wait waits for. After Stop it does not, and reports false.
func (g *Group) Go(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.stopping.Load() {
		return false
	}
	g.wg.Go(f)
	return true
}

// Stop closes the channel that Done returns. It does not wait for the goroutines.
func (g *Group) Stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.stopping.Swap(true) {
		close(g.done)
	}
}

// Stopping reports whether Stop was called.
func (g *Group) Stopping() bool { return g.stopping.Load() }

// Done is closed by Stop.
func (g *Group) Done() <-chan struct{} { return g.done }

// Wait waits for the goroutines. Call Stop first.
func (g *Group) Wait() { g.wg.Wait() }

// Sleep waits for d. It returns an error if ctx ends or the group stops first.
func (g *Group) Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-g.done:
		return ErrClosed
	}
}
