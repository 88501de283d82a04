package proto

import (
	"slices"

	"tercet.dev/tercet/internal/limits"
)

// StreamRest lists the entries that a command has delivered beyond those whose fields fit in a frame. The client session's recorded
// result shares it, so nobody changes it.
type StreamRest struct {
	// Pages have no fields; QueryStreamRest loads those. A page continues the read before it if that is Cut, and has the same Key and From.
	Pages []StreamRead
	// NoAck is that of the command as it was logged.
	NoAck bool
}

func (r *StreamRest) layout(f coder) coder { return f.reads(&r.Pages).flags(&r.NoAck) }

func (r *StreamRest) entries() (n int) {
	for i := 0; r != nil && i < len(r.Pages); i++ {
		n += len(r.Pages[i].Entries)
	}
	return n
}

func (f coder) restMiB(v *uint32) coder {
	f = unsigned(f, limits.TransactionBytesMax>>20, v)
	return f.require(*v > 0)
}

// pagination divides the entries that are charged to a ReplyBudget into pages of AnswerBytes.
type pagination struct {
	on      bool
	entries int
	// left is the room in the current page, and starts has the first entry of each page but the first.
	left   int64
	starts []int
}

// restEntryMemory is the memory of a loaded entry beside its record.
const restEntryMemory = 192

// AllowRest adds RestMiB to the budget of a command outside a transaction.
func (a *ReplyBudget) AllowRest(mib uint32) {
	if mib > 0 && !a.Shared {
		a.pages = pagination{on: true, left: a.Left}
		a.Left += int64(mib) << 20
	}
}

func (p *pagination) full() bool { return p.entries == limits.DeliveryEntriesMax }

// add places an entry, and returns what it costs beyond its size.
func (p *pagination) add(size int64) (memory int64) {
	if !p.on {
		return 0
	}
	if size > p.left && p.entries > 0 {
		p.left, p.starts = AnswerBytes, append(p.starts, p.entries)
	}
	p.left, p.entries = p.left-size, p.entries+1
	if len(p.starts) == 0 {
		return 0
	}
	return restEntryMemory
}

// SplitRest divides the reads whose entries were charged to the budget into the first page and the rest, which may be nil.
func (a *ReplyBudget) SplitRest(reads []StreamRead, noAck bool) (first []StreamRead, rest *StreamRest) {
	starts := a.pages.starts
	if len(starts) == 0 {
		return reads, nil
	}
	rest = &StreamRest{NoAck: noAck}
	to, charged := &first, 0
	for _, read := range reads {
		from := 0
		for i := range read.Entries {
			if read.Entries[i].Deleted { // it was not charged
				continue
			}
			if len(starts) > 0 && starts[0] == charged {
				if page := read; i > from {
					page.Entries, page.Cut = slices.Clone(read.Entries[from:i]), true
					*to = append(*to, page)
				}
				to, from, starts = &rest.Pages, i, starts[1:]
			}
			charged++
		}
		read.Entries = slices.Clone(read.Entries[from:]) // a recorded page must not keep the fields of the first alive
		*to = append(*to, read)
	}
	return first, rest
}
