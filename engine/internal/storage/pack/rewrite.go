package pack

import (
	"cmp"
	"errors"
	"slices"
	"sync"
)

// RewriteMax is roughly the most packs that one checkpoint writes. The old packs are freed only afterwards, so it writes fewer when the
// disk is nearly full.
const RewriteMax = 4

// Times are cluster time, in milliseconds.
const (
	// Scans for garbage in payload files are at least scanEveryMin apart. In a large store the interval is one millisecond per
	// scanRowsPerMilli rows, up to scanEveryMax.
	scanEveryMin     = 10_000
	scanEveryMax     = 60_000
	scanRowsPerMilli = 10
	// expiresSoon is the remaining lifetime below which a pack is left to expire instead of being rewritten.
	expiresSoon = 30_000
	// A payload file that is still being appended to is compacted only if it has at least Options.Limit/openWaste bytes of garbage.
	openWaste = 8
)

// scans holds the state that decides when to scan the store for the live payloads of each payload file.
type scans struct {
	next     int64 // earliest time of the next scan
	loosened bool  // payloads were removed before their expiry, so only a scan can tell how much of each file is garbage
	more     bool  // the last scan found more packs to rewrite than one checkpoint could handle
}

// Loosen records that payloads were removed before their expiry, so that a checkpoint scans the payload files for garbage.
func (p *Set) Loosen() { p.scans.loosened = true }

// Loosened reports whether payloads were removed since the last scan for garbage began.
func (p *Set) Loosened() bool { return p.scans.loosened }

// candidate is a payload file worth compacting, with its live bytes.
type candidate struct {
	*pack
	live uint64
}

// candidates returns the packs worth rewriting at now, the emptiest first. worthScan is false while they hold too little garbage to pay for a
// scan of the store.
//
// A pack qualifies when less than a quarter of it is live. The threshold is a half for segments of the log, which hold other data from the
// start, and for all packs while they take more than twice their live bytes together. Under disk pressure it is three quarters.
func (p *Set) candidates(now int64, pressure bool) (list []candidate, worthScan bool) {
	var live, stored, garbage uint64
	for _, k := range p.list {
		least, _ := k.live(now)
		live, stored = live+least, stored+k.takes()
	}
	overBound := stored > 2*live
	for _, k := range p.list {
		if k.size != k.listed || k == p.tail {
			continue // this pack has payloads that no checkpoint covers, or is about to get more
		}
		quarters := uint64(1)
		switch {
		case pressure:
			quarters = 3
		case overBound || k.inLog:
			quarters = 2
		}
		least, _ := k.live(now)
		dead := k.takes() - least
		switch {
		case 4*least >= quarters*k.takes():
		case p.cur != nil && p.cur.pack == k && dead < p.o.Limit/openWaste:
		case least > 0 && (dead < packBlock || k.expiry <= now+expiresSoon && !pressure):
		default:
			list = append(list, candidate{k, least})
			garbage += dead
		}
	}
	slices.SortFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.live*b.takes(), b.live*a.takes()), cmp.Compare(a.number, b.number))
	})
	return list, garbage > 0 && (pressure || overBound || garbage >= stored/4)
}

// ScanDue reports whether a checkpoint at now should scan the store for live payloads.
func (p *Set) ScanDue(now int64, pressure bool) bool {
	if len(p.list) == 0 || now < p.scans.next && !p.scans.more {
		return false
	}
	_, worthScan := p.candidates(now, pressure)
	return worthScan || p.scans.loosened || p.scans.more
}

// Unfinished reports whether the last scan for garbage left payload files for the next checkpoint to rewrite.
func (p *Set) Unfinished() bool { return p.scans.more }

// Expired reports whether enough packs have expired by now to be worth a checkpoint, which deletes them.
func (p *Set) Expired(now int64) bool {
	bytes := uint64(0)
	for _, k := range p.list {
		if k.expiry <= now {
			bytes += k.takes()
		}
	}
	return bytes >= p.o.Limit/openWaste && bytes > 0
}

// Scan collects the live payloads that the engine finds in its store.
type Scan struct {
	p     *Set
	rows  int64
	found map[uint64]*Lifetimes
}

// BeginScan starts a scan of all payloads appended so far.
func (p *Set) BeginScan() *Scan {
	p.scans.loosened, p.scans.more = false, false
	for _, k := range p.list {
		k.scanned, k.added = append(k.scanned, k.added...), nil
	}
	return &Scan{p: p, found: make(map[uint64]*Lifetimes)}
}

// Lifetimes returns the histogram of bytes by expiry time in which to count the payload at a location. It does not need the engine's lock.
func (s *Scan) Lifetimes(at Location) *Lifetimes {
	s.rows++
	l := s.found[at.Pack]
	if l == nil {
		l = new(Lifetimes)
		s.found[at.Pack] = l
	}
	return l
}

// Victims ends the scan and picks the payload files to compact. room is the free space of the disk, of which rewriting uses at most half.
func (s *Scan) Victims(now int64, pressure bool, room uint64) (map[uint64]bool, error) {
	p := s.p
	p.scans.next = now + min(max(s.rows/scanRowsPerMilli, scanEveryMin), scanEveryMax)
	for n, k := range p.list {
		k.scanned = nil
		if l := s.found[n]; l != nil {
			k.scanned = *l
		}
	}
	list, _ := p.candidates(now, pressure)
	victims, copied := make(map[uint64]bool), uint64(0)
	for _, k := range list {
		if copied > 0 && copied+k.live > RewriteMax*p.o.Limit || copied+k.live > room/2 {
			p.scans.more = len(victims) > 0 // continue at the next checkpoint, unless there was no room for even one pack
			break
		}
		copied += k.live
		if err := p.sealIfOpen(k.pack); err != nil {
			return nil, err
		}
		victims[k.number] = true
	}
	return victims, nil
}

// LoosenIn records that payloads were removed from these payload files. If one of the files never expires, it requests a scan for garbage,
// because nothing else would free that space.
func (p *Set) LoosenIn(numbers map[uint64]bool) {
	for n := range numbers {
		if k := p.list[n]; k != nil && k.expiry == Never {
			p.Loosen()
		}
	}
}

// Copier writes the live payloads of rewritten packs into new packs, separate from those that Set.Append fills.
type Copier struct {
	p  *Set
	mu sync.Locker
	w  *packWriter
}

// NewCopier returns a Copier. Its methods are called without the engine's lock, mu, which they take briefly.
func (p *Set) NewCopier(mu sync.Locker) *Copier { return &Copier{p: p, mu: mu} }

// Append adds a live payload to the new pack. Its arguments are those of Set.Append.
func (c *Copier) Append(topic, base uint64, size int, expiry int64, payload func(dst []byte) []byte) (at Location, err error) {
	if c.w != nil && c.w.size >= c.p.o.Limit {
		err = c.Close()
	}
	if err == nil && c.w == nil {
		c.mu.Lock()
		c.w, err = c.p.create()
		delete(c.p.list, c.p.last) // hide the new pack until Close, because it is modified outside the lock
		c.mu.Unlock()
	}
	if err != nil {
		return at, err
	}
	at = c.w.append(topic, base, size, expiry, payload)
	return at, c.w.write(false)
}

// Lifetimes returns the histogram of bytes by expiry time in which to count the payload that was appended last.
func (c *Copier) Lifetimes() *Lifetimes { return &c.w.scanned }

// Close ends the current pack. The next checkpoint lists it.
func (c *Copier) Close() error {
	if c.w == nil {
		return nil
	}
	err := c.w.write(true) // may block on the disk, so do it before taking mu
	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.w.pack
	k.full, _ = k.scanned.live(0)
	c.p.list[k.number] = k
	return errors.Join(err, c.p.seal(&c.w))
}
