package bridge

import (
	"context"
	"fmt"
	"strconv"

	"tercet.dev/tercet/compat/gateway"
)

// Comparison is the result of comparing a stream with its copy.
type Comparison struct {
	// Source and Copy count the entries of the source stream and of its copy, up to the bridge's position.
	Source, Copy int64
	// Missing counts the entries that only the source has, Foreign those in the copy that did not come from the source, and Different those
	// whose contents differ.
	Missing, Foreign, Different int64
	// Deleted counts the copy's entries that the source has since deleted or trimmed. They are not differences.
	Deleted int64
	// Trimmed counts the entries that the source trimmed before they were copied, as far as that is known.
	Trimmed int64
	// FirstDifference is the ID of the first entry that differs, empty if none does.
	FirstDifference string
	// Sum is the chained checksum over the entries of the source, equal on both sides if nothing differs.
	Sum      uint64
	Position string
}

// Equal reports whether the copy matches the source up to Position and no entry was lost to trimming.
func (c Comparison) Equal() bool { return c.Same() && c.Trimmed == 0 }

// Same reports whether the copy matches the entries that the source still has up to Position.
func (c Comparison) Same() bool { return c.Missing == 0 && c.Foreign == 0 && c.Different == 0 }

// had reports whether the source may have trimmed or deleted the entry with this ID.
func (s *streamInfo) had(id string) bool {
	return s.first != "" && less(id, s.first) || s.deleted != "" && !less(s.deleted, id)
}

// Verify compares both streams entry by entry up to the bridge's position, continuing from the earlier comparison since. progress, if not
// nil, is called with the number of entries read.
func (b *Bridge) Verify(ctx context.Context, since Comparison, progress func(int64)) (Comparison, error) {
	c := since
	if err := b.retry(ctx, "source", func() error { return b.refreshSource(ctx, true) }); err != nil {
		return c, fmt.Errorf("source: %w", err)
	}
	c.Trimmed = b.Trimmed
	source := &ranges{b: b, side: b.from, key: b.o.Stream, last: c.Position}
	copied := &ranges{b: b, side: b.to, key: b.o.Copy, last: c.Position}
	c.Position = b.LastID
	var gone streamInfo
	for {
		s, okS, err := source.next(ctx)
		if err != nil {
			return c, fmt.Errorf("source: %w", err)
		}
		d, okD, err := copied.next(ctx)
		if err != nil {
			return c, fmt.Errorf("receiving side: %w", err)
		}
		if !okS && !okD {
			// An entry that only the copy has was counted as deleted at the source if its ID is below the source's max-deleted-entry-id.
			// That can hide entries from another writer. If the copy has more entries than the bridge wrote, count the surplus as foreign
			// instead.
			if foreign := c.Copy - b.Copied; foreign > c.Foreign && !b.Delayed {
				c.Deleted -= foreign - c.Foreign
				c.Foreign = foreign
			}
			return c, nil
		}
		note := func(id string) {
			if c.FirstDifference == "" {
				c.FirstDifference = id
			}
		}
		switch {
		case okS && okD && s.id == d.id:
			c.Source++
			c.Copy++
			h, g := chain(c.Sum, []entry{s}), chain(c.Sum, []entry{d})
			if h != g {
				c.Different++
				note(s.id)
			}
			c.Sum = h
		case okS && (!okD || less(s.id, d.id)) && s.expired():
			copied.back(okD)
		case okS && (!okD || less(s.id, d.id)):
			c.Source++
			c.Missing++
			note(s.id)
			copied.back(okD)
		default:
			expired := d.expired()
			if !expired && !gone.had(d.id) {
				// Refresh the source's XINFO: the entry may have been deleted since the last one.
				gone, err = retryValue(ctx, b, "source", func() (streamInfo, error) { return b.info(ctx, b.from, b.o.Stream) })
				if err != nil {
					return c, fmt.Errorf("source: %w", err)
				}
			}
			c.Copy++
			if expired || gone.had(d.id) {
				c.Deleted++
			} else {
				c.Foreign++
				note(d.id)
			}
			source.back(okS)
		}
		if n := c.Source + c.Foreign + c.Deleted; progress != nil && n%pageSize == 0 {
			progress(n)
		}
	}
}

// ranges iterates over the source stream or its copy with XRANGE, up to the last entry that the bridge copied.
type ranges struct {
	b    *Bridge
	side *gateway.Upstream
	key  string
	list []entry
	at   int
	last string
	// count is the COUNT of the next XRANGE, chosen from the size of the previous entries.
	count int
	end   bool
}

// back undoes the last call of next, if ok says that it returned an entry.
func (r *ranges) back(ok bool) {
	if ok {
		r.at--
	}
}

func (r *ranges) next(ctx context.Context) (entry, bool, error) {
	if r.at == len(r.list) && !r.end {
		from := "-"
		if r.last != "" {
			from = "(" + r.last
		}
		list, err := retryValue(ctx, r.b, "verify", func() ([]entry, error) {
			return entriesOf(r.b.do(ctx, r.side, "XRANGE", r.key, from, r.b.LastID, "COUNT", strconv.Itoa(max(1, r.count))).ToArray())
		})
		if err != nil {
			return entry{}, false, err
		}
		r.list, r.at = list, 0
		// Only an empty page marks the end of the stream: a short one may just have hit the reply size limit.
		r.end = len(r.list) == 0
		if len(r.list) > 0 {
			r.last, r.count = r.list[len(r.list)-1].id, min(r.b.batchSize(r.list), readCountMax)
		}
	}
	if r.at == len(r.list) {
		return entry{}, false, nil
	}
	r.at++
	return r.list[r.at-1], true, nil
}
