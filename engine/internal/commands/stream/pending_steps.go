package stream

import (
	"math"
	"runtime"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/proto"
)

// A pendingPage has the requested entries of one chunk. last is set if no later chunk is needed.
type pendingPage struct {
	entries []proto.PendingEntry
	last    bool
	summary any // Chunk.Summary, which each eviction replaces
}

// listInSteps is list for a large group. Each step begins again, and reuses the pages of the chunks that have stayed evicted, and
// therefore unchanged. The last step thus has the entries as of one log index. Idle times and expiries are judged at the first.
func (q pendingRange) listInSteps(r reader, g *group.Group, c *consumer.Consumer) (out []proto.PendingEntry, err error) {
	q.Count = min(q.Count, uint64(r.room.Left/pendingEntryBytes))
	if q.MinIdle <= 0 {
		q.MinIdle = math.MinInt64 // a delivery after the first step has a negative idle time
	}
	read := map[uint64]pendingPage{}
	// The steps grow, so that they end even while many chunks change.
	for reads := r.Store.ScanLimit() >> r.Store.Config.PageShift; ; reads++ {
		pages, complete := q.pages(r, g, c, read, reads)
		if complete {
			r.pause(func() { out = slices.Concat(pages...) })
			return out, nil
		}
		r.pause(runtime.Gosched)
		if current, _ := r.group(q.Key, q.Group); current != g {
			return nil, errRemoved
		}
	}
}

// pages does one step, which may read that many evicted chunks. read has their pages by Chunk.Base.
func (q pendingRange) pages(r reader, g *group.Group, c *consumer.Consumer, read map[uint64]pendingPage,
	reads int) (pages [][]proto.PendingEntry, complete bool) {
	scan, left := g.Stream.Pending(r.now).Scan(q.Start, c, q.MinIdle), int(q.Count)
	for chunk := range scan.Chunks() {
		page := read[chunk.Base()]
		if !chunk.Evicted() || page.summary != chunk.Summary() {
			if chunk.Evicted() && reads == 0 {
				return nil, false
			}
			page = pendingPage{summary: chunk.Summary()}
			r.room = &proto.ReplyBudget{Left: proto.AnswerBytes}
			page.last = !scan.Visit(chunk, q.collector(r, g, c, &page.entries))
			if chunk.Evicted() {
				read[chunk.Base()] = page
				reads--
			}
		}
		n := min(len(page.entries), left)
		pages, left = append(pages, page.entries[:n]), left-n
		if page.last || left == 0 {
			break
		}
	}
	return pages, true
}
