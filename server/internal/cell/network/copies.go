package network

import (
	"context"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/internal/syncutil"
)

// copies tracks whether a node obeys the latest copies of the root's tables that it knows of. Each method
// first reads what the node has applied since the last, so no answer depends on a background reader.
type copies struct {
	read func(table string) (*Copy, error)
	// behind is set while a later copy of a shared table differs, or a change has not been reloaded.
	behind atomic.Bool
	wake   chan struct{}

	mu            sync.Mutex
	tables        map[string]*copiedTable
	stampsChanged <-chan struct{}
	// changes counts the changes of shared tables, and reloaded those that are in force.
	changes, reloaded atomic.Uint64
}

type copiedTable struct {
	shared  bool
	changed <-chan struct{}
	// stamp and digest describe the applied state, unless dirty is set.
	stamp  Stamp
	digest uint64
	dirty  bool
	// later supersedes the applied state, or is nil.
	later       *Copy
	laterDigest uint64
}

func newCopies(shared []string, read func(string) (*Copy, error), watch func(string) <-chan struct{}) *copies {
	c := &copies{read: read, wake: make(chan struct{}, 1), tables: map[string]*copiedTable{}, stampsChanged: watch(StampsTable)}
	for _, name := range append([]string{CellsTable}, shared...) {
		c.tables[name] = &copiedTable{shared: name != CellsTable, changed: watch(name), dirty: true}
	}
	return c
}

// Signalled receives from a channel without waiting.
func Signalled(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// each brings every table up to date and passes it to visit, which may be nil.
func (c *copies) each(visit func(name string, t *copiedTable)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	restamped, differs := Signalled(c.stampsChanged), false
	for name, t := range c.tables {
		t.dirty = t.dirty || restamped
		c.refresh(name, t)
		if visit != nil {
			visit(name, t)
		}
		differs = differs || t.shared && t.later != nil && t.laterDigest != t.digest
	}
	stale := c.reloaded.Load() < c.changes.Load()
	c.behind.Store(differs || stale)
	if stale {
		syncutil.Signal(c.wake)
	}
}

func (c *copies) refresh(name string, t *copiedTable) {
	changed := Signalled(t.changed)
	t.dirty = t.dirty || changed
	if t.dirty {
		if own, err := c.read(name); err == nil {
			hash := digest(own.Documents)
			changed = changed || t.digest != 0 && t.digest != hash // the read may be ahead of the signal
			t.stamp, t.digest, t.dirty = own.Stamp, hash, false
		}
	}
	if changed && t.shared {
		c.changes.Add(1)
	}
	if t.later != nil && !t.later.Supersedes(t.stamp) {
		t.later = nil
	}
}

func (t *copiedTable) latest() Stamp {
	if t.later != nil {
		return t.later.Stamp
	}
	return t.stamp
}

// summary returns the stamp of each table's latest copy, stored or not, and the hash of the stored one.
func (c *copies) summary() (map[string]Stamp, map[string]uint64) {
	stamps, digests := map[string]Stamp{}, map[string]uint64{}
	c.each(func(name string, t *copiedTable) { stamps[name], digests[name] = t.latest(), t.digest })
	return stamps, digests
}

// offer keeps a copy if it is the latest. One with the same documents counts too: a token may have been
// created and revoked, and the stamp keeps out a copy from between the two.
func (c *copies) offer(table string, later *Copy) {
	c.each(func(name string, t *copiedTable) {
		if name == table && later.Supersedes(t.latest()) {
			t.later, t.laterDigest = later, digest(later.Documents)
		}
	})
}

func (c *copies) unstored() map[string]*Copy {
	all := map[string]*Copy{}
	c.each(func(name string, t *copiedTable) {
		if t.later != nil {
			all[name] = t.later
		}
	})
	return all
}

// current reports whether the latest known copies are in force.
func (c *copies) current() bool {
	c.each(nil)
	return !c.behind.Load()
}

// enforce calls reload after each change of a shared table, until ctx ends.
func (c *copies) enforce(ctx context.Context, reload func(context.Context) error) {
	for {
		select {
		case <-c.wake:
		case <-ctx.Done():
			return
		}
		changes := c.changes.Load()
		for c.reloaded.Load() < changes && reload(ctx) != nil {
			if !syncutil.Sleep(ctx, retryEvery) {
				return
			}
		}
		c.reloaded.Store(changes)
		c.each(nil)
	}
}
