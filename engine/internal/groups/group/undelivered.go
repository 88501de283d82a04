package group

import (
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// UndeliveredFrom counts the live messages from an offset on, except those that the group has received or parked ahead
// of its cursors. The message at the offset must be live.
func (q Query) UndeliveredFrom(from uint64) (uint64, error) {
	return q.undeliveredFrom(from, q.g.Topic.ExpiresOutOfOrder())
}

// UndeliveredAtLeast is UndeliveredFrom, less the dead letters ahead of the cursors that have outlived their messages.
// It sizes the look-ahead window, which is replicated, so its result must not change.
func (q Query) UndeliveredAtLeast(from uint64) (uint64, error) { return q.undeliveredFrom(from, false) }

// undeliveredFrom takes the expiry in the unacknowledged set for the message's own, unless checkRetained is set.
func (q Query) undeliveredFrom(from uint64, checkRetained bool) (uint64, error) {
	g, t := q.g, q.g.Topic
	n, err := g.set.Topics.LiveFrom(t, from, q.now)
	if err != nil || g.Unacked.Ahead() == 0 {
		return n, err
	}
	ahead, live := uint64(0), liveCursor{topics: g.set.Topics, topic: t, now: q.now, at: from}
	for c := range g.Unacked.ChunksIn(from, t.Next()) {
		check := checkRetained && c.MayRetain()
		if check && live.seek(c.Base()) >= c.End() {
			continue
		}
		if !check && c.Base() >= from && c.Summarized(q.now) && t.MarksIn(c.Base(), c.End()) == 0 {
			if k, ok := c.Ahead(); ok {
				ahead += uint64(k)
				continue
			}
		}
		c.EachIn(from, t.Next(), func(off uint64, m *life.Message) {
			if m.Expiry() > q.now && !t.Removed(off) && !g.Cursors.Passed(off, m.Dep()) &&
				(!check || !m.Retained() || live.seek(off) == off) {
				ahead++
			}
		})
	}
	return n - min(ahead, n), nil
}

// A liveCursor moves forward over a topic's live messages, and reads each block at most once.
type liveCursor struct {
	topics *topic.Set
	topic  *topic.Topic
	now    int64
	at     uint64
	block  *block.Block
}

// seek returns the offset of the first live message at or after both off and the cursor, or order.Endless.
func (c *liveCursor) seek(off uint64) uint64 {
	if off > c.at {
		b, i, err := c.topics.FirstLive(c.topic, c.block, off, c.now, false)
		store.MustRead(err)
		c.block, c.at = b, order.Endless
		if b != nil {
			c.at = b.Base + uint64(i)
		}
	}
	return c.at
}
