package pack

import "math/bits"

// Lifetimes summarises when the payload bytes of a pack expire, so that its live bytes can be estimated at any later time without reading
// the store. It has one span for each power of two of remaining lifetime.
type Lifetimes []span

// span counts the payload bytes that expire between the times first and last.
type span struct {
	class       int
	bytes       uint64
	first, last int64
}

// Add counts bytes that are live from now until expiry.
func (l *Lifetimes) Add(now, expiry int64, bytes uint64) {
	class := bits.Len64(uint64(expiry-now) / 1000)
	for i := range *l {
		if s := &(*l)[i]; s.class == class {
			s.bytes, s.first, s.last = s.bytes+bytes, min(s.first, expiry), max(s.last, expiry)
			return
		}
	}
	*l = append(*l, span{class, bytes, expiry, expiry})
}

// live returns a lower bound of the bytes that are live at now, and an estimate that assumes even expiry within a span.
func (l Lifetimes) live(now int64) (least, likely uint64) {
	for _, s := range l {
		switch {
		case now < s.first:
			least += s.bytes
			likely += s.bytes
		case now < s.last:
			likely += uint64(float64(s.bytes) * float64(s.last-now) / float64(s.last-s.first))
		}
	}
	return least, likely
}

// usage is what is known of a payload file's live bytes. It is not stored: the first scan after a start rebuilds it.
type usage struct {
	// scanned counts the live bytes that the last scan for garbage found, and added those appended since that scan began.
	scanned, added Lifetimes
	// full is the estimate of a payload file's live bytes right after compaction wrote it, when all its bytes were live. It is 0 for other
	// files. Later estimates are multiplied by size/full, so that estimation error cannot make a new file look worth compacting.
	full uint64
}

// live returns a lower bound and an estimate of the bytes in a payload file that are live at now.
func (k *pack) live(now int64) (least, likely uint64) {
	least, likely = k.scanned.live(now)
	a, b := k.added.live(now)
	least, likely = least+a, likely+b
	if k.full > 0 {
		least, likely = least*k.size/k.full, likely*k.size/k.full
	}
	return min(least, k.takes()), min(likely, k.takes())
}

// Lifetimes returns the histogram of bytes by expiry time in which to count a payload that was just appended or linked.
func (p *Set) Lifetimes(at Location) *Lifetimes { return &p.list[at.Pack].added }

// Overhead is how many bytes a payload takes besides its records.
func (at Location) Overhead() uint64 {
	if at.InLog {
		return 0
	}
	return packHead
}

// Usage returns an estimate of the live bytes of all payload files at now, and the bytes that their files take.
func (p *Set) Usage(now int64) (live, stored uint64) {
	for _, k := range p.list {
		_, likely := k.live(now)
		live += likely
		stored += k.takes()
	}
	return live, stored
}
