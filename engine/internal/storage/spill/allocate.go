package spill

import "math/bits"

// pageEntry is what the pool knows about a page without reading it.
type pageEntry struct {
	frame *frame // nil unless the page is in memory
	// previous and next link the pages of one owner in a ring. They are 0 for a free page.
	previous, next pageID
}

// An extent is 64 consecutive pages, with a bit for each.
type extent struct {
	taken  uint64 // in use, reserved by an owner, or being punched
	stored uint64 // occupies disk space
}

func (id pageID) extent() (number int, bit uint64) { return int(id-1) / 64, 1 << ((id - 1) % 64) }

// owner lists the pages of one container, so that it can be cleared without a read.
type owner struct {
	ring pageID
	// reserved holds the pages of an extent that it will use next.
	extent   uint32
	reserved uint64
}

// allocate returns a new page with undefined contents. A large container reserves the rest of an extent, so that its pages
// can be read ahead and punched together.
func (p *Pool) allocate(o *owner, large bool) *frame {
	if o.reserved == 0 {
		p.reserve(o, large)
	}
	id := pageID(64*int(o.extent) + bits.TrailingZeros64(o.reserved) + 1)
	o.reserved &= o.reserved - 1
	if o.ring == 0 {
		o.ring, p.table[id].next = id, id
	}
	next := p.table[o.ring].next
	p.table[id] = pageEntry{previous: o.ring, next: next}
	p.table[o.ring].next, p.table[next].previous = id, id
	p.pages++
	if large && p.config.Progress != nil {
		p.config.Progress.Add(1)
	}
	f := p.attach(id)
	f.dirty = true
	return f
}

func (p *Pool) reserve(o *owner, all bool) {
	for p.firstFree < len(p.extents) && ^p.extents[p.firstFree].taken == 0 {
		p.firstFree++
	}
	if p.firstFree == len(p.extents) {
		p.extents = append(p.extents, extent{})
		p.table = append(p.table, make([]pageEntry, 64)...)
	}
	o.extent, o.reserved = uint32(p.firstFree), ^p.extents[p.firstFree].taken
	if !all {
		o.reserved &= -o.reserved
	}
	p.take(p.firstFree, o.reserved)
}

func (p *Pool) take(number int, pages uint64) {
	e := &p.extents[number]
	e.taken |= pages
	p.garbage -= bits.OnesCount64(pages & e.stored)
}

func (p *Pool) release(number int, pages uint64) {
	e := &p.extents[number]
	e.taken &^= pages
	p.garbage += bits.OnesCount64(pages & e.stored)
	p.firstFree = min(p.firstFree, number)
}

// free frees a page. Call shrinkFile once the container is consistent again.
func (p *Pool) free(o *owner, id pageID) {
	e := p.table[id]
	if e.frame != nil {
		p.detach(e.frame)
	}
	p.table[e.previous].next, p.table[e.next].previous = e.next, e.previous
	p.table[id], o.ring = pageEntry{}, e.next
	p.release(id.extent())
	p.pages--
	if e.next == id {
		p.release(int(o.extent), o.reserved)
		*o = owner{}
	}
}

func (p *Pool) freeAll(o *owner) {
	for o.ring != 0 {
		p.free(o, o.ring)
	}
	p.shrinkFile()
}
