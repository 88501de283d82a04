package pack

import (
	"errors"
	"maps"
	"slices"
	"sync"
)

// RewriteMax is about how many packs one checkpoint writes: the room of what they replace is free only afterwards. On a disk that is nearly
// full, which may be why something was purged, it writes less.
const RewriteMax = 4

// growth is what happened since the last look at what is alive: it tells when to look again.
type growth struct {
	appended uint64 // bytes
	loosened bool   // something was removed that does not go by itself
	more     bool   // that look has left something to the next checkpoint
	looked   int64  // cluster time of that look
}

// due reports whether to look again, and takes that as done. total is what is stored.
func (g *growth) due(limit, total uint64, now int64) bool {
	if !g.more && g.appended < max(limit, total/4) && (!g.loosened || now < g.looked+packLookMillis) {
		return false
	}
	*g = growth{looked: now}
	return true
}

// Loosen notes that payloads were removed before their expiry.
func (p *Set) Loosen() { p.grown.loosened = true }

// Loosened reports whether payloads were removed since the last scan.
func (p *Set) Loosened() bool { return p.grown.loosened }

// LoosenIn notes that payloads of these packs have gone. A pack that holds one without expiry does not go by itself.
func (p *Set) LoosenIn(numbers map[uint64]bool) {
	for n := range numbers {
		if k := p.list[n]; k != nil && k.expiry == Never {
			p.Loosen()
		}
	}
}

// ScanDue reports whether to scan for live payloads, and takes that as done.
func (p *Set) ScanDue(now int64) bool {
	total := uint64(0)
	for _, k := range p.list {
		total += k.takes()
	}
	return len(p.durable) > 0 && p.grown.due(p.o.Limit, total, now)
}

// Victims picks the packs to rewrite, from the live bytes of each and the free bytes of the disk.
func (p *Set) Victims(alive map[uint64]uint64, room uint64) (map[uint64]bool, error) {
	victims, copied := make(map[uint64]bool), uint64(0)
	for _, n := range slices.Sorted(maps.Keys(p.list)) {
		// One that has got something since the last checkpoint holds what was not looked at.
		k := p.list[n]
		if k.size != k.listed || k == p.tail || p.cur != nil && p.cur.pack == k || !k.wasted(alive[n]) {
			continue
		}
		if copied > 0 && copied+alive[n] > RewriteMax*p.o.Limit || copied+alive[n] > room/2 {
			p.grown.more = true
			continue
		}
		copied += alive[n]
		if p.parts != nil && p.parts.pack == k {
			if err := p.seal(&p.parts); err != nil {
				return nil, err
			}
		}
		victims[n] = true
	}
	return victims, nil
}

// Copier writes the live payloads of rewritten packs into new ones, beside those that Append adds to.
type Copier struct {
	p  *Set
	mu sync.Locker
	w  *packWriter
}

// NewCopier returns a Copier. Its methods are called without the engine's lock, mu, which they take briefly.
func (p *Set) NewCopier(mu sync.Locker) *Copier { return &Copier{p: p, mu: mu} }

// Append is like Set.Append.
func (c *Copier) Append(topic, base uint64, size int, expiry int64, payload func(dst []byte) []byte) (at Place, err error) {
	if c.w != nil && c.w.size >= c.p.o.Limit {
		err = c.Close()
	}
	if err == nil && c.w == nil {
		c.mu.Lock()
		c.w, err = c.p.create()
		c.mu.Unlock()
	}
	if err != nil {
		return at, err
	}
	at = c.w.append(topic, base, size, expiry, payload)
	return at, c.w.write(false)
}

// Close ends the current pack. The next checkpoint lists it.
func (c *Copier) Close() error {
	if c.w == nil {
		return nil
	}
	err := c.w.write(true) // it may wait for the disk: not while Apply waits for mu
	c.mu.Lock()
	defer c.mu.Unlock()
	return errors.Join(err, c.p.seal(&c.w))
}
