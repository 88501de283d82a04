package group

import (
	"math"

	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// BlockHint returns the block that the cursor was last in, or nil.
func (g *Group) BlockHint() *block.Block { return g.blockHint }

// AtCursor returns the first live message at or after the group's cursor. If there is none, it moves the cursor to the
// end of the log.
func (g *Group) AtCursor(now int64) (*block.Block, uint32, error) {
	b, i, err := g.set.Topics.FirstLive(g.Topic, g.blockHint, g.Cursors.Next(), now, true)
	if err != nil {
		return nil, 0, err
	}
	g.blockHint = b
	if b == nil && g.Cursors.Next() != g.Topic.Next() {
		g.Advance(g.Topic.Next())
	}
	return b, i, nil
}

// Advance moves the cursor to next. The messages that it passes must be delivered, expired or finished.
func (g *Group) Advance(next uint64) {
	g.Unacked.PassGroup(next)
	g.Cursors.MoveTo(next)
	g.dirty = true
}

// AdvanceIn moves the cursor past the first n messages of b, and raises the last ID to theirs unless it is higher.
func (g *Group) AdvanceIn(b *block.Block, n uint32) {
	g.Advance(b.Base + uint64(n))
	if id := b.StreamOf(n - 1); proto.Less(g.Cursors.LastID(), id) {
		g.Cursors.SetLastID(id)
		g.Stream.loseCount()
	}
}

// PassMessages moves the cursor past the first n messages of b, for a receive. The last of them gives the last ID.
func (g *Group) PassMessages(b *block.Block, n uint32) {
	g.Advance(b.Base + uint64(n))
	g.Cursors.SetLastID(b.StreamOf(n - 1))
}

// resetCursors puts the cursors of the group and of its deployments at an offset.
func (g *Group) resetCursors(next uint64) {
	g.Cursors.Reset(next)
	g.cursorsWereSet()
	g.Unacked.RebuildTimers()
	g.dirty = true
}

// cursorsWereSet updates what follows from the cursors, after they were set instead of advanced.
func (g *Group) cursorsWereSet() {
	g.Keys.reset()
	g.Unacked.RecountAhead()
	g.blockHint = nil
}

// SkipsMax is how many runs of messages one receive without a deployment skips at most.
const SkipsMax = 1000

// A SkipBudget is what one receive may still pass without delivering it. The next receive continues from there.
type SkipBudget struct {
	Received int // messages that were received ahead of the cursor
	Runs     int // runs of messages of excluded deployments
	Removed  int // retries of trimmed or deleted messages
}

// SkipBudget returns the budget of a receive. Once one has stopped early, the log entry's others stop at their first
// skip.
func (g *Group) SkipBudget() SkipBudget {
	st := g.set.Store
	switch {
	case !g.Rules().WorksInSteps:
		return SkipBudget{st.ScanLimit(), SkipsMax, math.MaxInt}
	case g.exhaustedAt == st.Index:
		return SkipBudget{1, 1, 1}
	}
	return SkipBudget{st.ScanLimit(), SkipsMax, 4 * SkipsMax}
}

// EndSkips ends a receive, and reports whether it has stopped early, so that another may find more.
func (g *Group) EndSkips(left SkipBudget) (early bool) {
	if !g.Rules().WorksInSteps {
		return false
	}
	if min(left.Received, left.Runs, left.Removed) <= 0 {
		g.exhaustedAt = g.set.Store.Index
	}
	return g.exhaustedAt == g.set.Store.Index
}
