// Package pin tracks the transfers for which a node keeps a checkpoint's files, and releases the files
// of those that make no progress.
package pin

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// ErrStalled is the error of a transfer that continues after its files were released.
var ErrStalled = errors.New("the transfer made no progress, so its files were released")

// Timeouts say how long a transfer may make no progress.
type Timeouts struct {
	// Normal is 0 for no limit. LowDisk applies while the disk is close to its reserve.
	Normal, LowDisk time.Duration
}

// Set holds a node's pins. The zero Set is empty. It is safe for concurrent use.
type Set struct{ pins sync.Map }

// Pin is one transfer's hold on files.
type Pin struct {
	// Name describes the transfer to an operator.
	Name string

	set      *Set
	timeouts Timeouts
	release  func() error
	// mu is read-locked while the files are in use.
	mu       sync.RWMutex
	released atomic.Bool
	usedAt   atomic.Pointer[time.Time]
}

// Add begins a pin. release deletes its files, and is called once.
func (s *Set) Add(name string, timeouts Timeouts, release func() error) *Pin {
	p := &Pin{Name: name, set: s, timeouts: timeouts, release: sync.OnceValue(release)}
	p.usedAt.Store(new(time.Now()))
	s.pins.Store(p, nil)
	return p
}

// All yields the pins that are not closed, including released ones.
func (s *Set) All(yield func(*Pin) bool) {
	s.pins.Range(func(p, _ any) bool { return yield(p.(*Pin)) })
}

// Use calls read while the files are kept, and counts that as progress.
func (p *Pin) Use(read func() error) error {
	p.mu.RLock()
	defer p.mu.RUnlock()
	if p.Released() {
		return ErrStalled
	}
	err := read()
	p.usedAt.Store(new(time.Now()))
	return err
}

// Idle returns the time since the last progress.
func (p *Pin) Idle(now time.Time) time.Duration { return now.Sub(*p.usedAt.Load()) }

// Released reports whether the files are gone.
func (p *Pin) Released() bool { return p.released.Load() }

// Expire releases the files if the timeout has passed, and reports whether it did.
func (p *Pin) Expire(now time.Time, lowDisk bool) bool {
	timeout := p.timeouts.Normal
	if lowDisk {
		timeout = p.timeouts.LowDisk
	}
	if timeout == 0 || p.Idle(now) < timeout || p.Released() || !p.mu.TryLock() {
		return false
	}
	defer p.mu.Unlock()
	p.released.Store(true)
	_ = p.release() // Close returns the error
	return true
}

// Close releases the files and forgets the pin.
func (p *Pin) Close() error {
	p.set.pins.Delete(p)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.released.Store(true)
	return p.release()
}
