package group

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// UndeliveredFrom counts the live messages from an offset on, except those that the group has received or
// parked ahead of its cursors. The message at the offset must be live.
func (g *Group) UndeliveredFrom(ts *topic.Set, from uint64, now int64) (uint64, error) {
	return g.undeliveredFrom(ts, from, now, g.Topic.ExpiresOutOfOrder())
}

// UndeliveredAtLeast is UndeliveredFrom, less the dead letters ahead of the cursors that have outlived their
// messages. It sizes the look-ahead window, which is replicated, so its result must not change.
func (g *Group) UndeliveredAtLeast(ts *topic.Set, from uint64, now int64) (uint64, error) {
	return g.undeliveredFrom(ts, from, now, false)
}

// undeliveredFrom takes an entry's expiry for its message's, unless checkRetained is set.
func (g *Group) undeliveredFrom(ts *topic.Set, from uint64, now int64, checkRetained bool) (uint64, error) {
	t := g.Topic
	n, err := ts.LiveFrom(t, from, now)
	if err != nil || g.ahead == 0 {
		return n, err
	}
	ahead, live := uint64(0), liveCursor{topics: ts, topic: t, now: now, at: from}
	for c := range g.ChunksIn(from, t.Next()) {
		check := checkRetained && g.keepsIn(c)
		if check && live.seek(c.Base) >= g.EndOf(c) {
			continue
		}
		if !check && c.Evicted() && c.Base >= from && c.Summary.Current(now) && t.MarksIn(c.Base, g.EndOf(c)) == 0 {
			if k, ok := g.AheadIn(c); ok {
				ahead += uint64(k)
				continue
			}
		}
		g.EachIn(c, from, t.Next(), func(off uint64, l *Lease) {
			if l.expiry > now && !t.Removed(off) && !g.Passed(off, l.dep) && (!check || !l.retained || live.seek(off) == off) {
				ahead++
			}
		})
	}
	return n - min(ahead, n), nil
}

// keepsIn reports whether a chunk may have an entry that outlives its message.
func (g *Group) keepsIn(c *Chunk) bool {
	for word := c.Base >> topic.WordShift; word<<topic.WordShift < g.EndOf(c); word++ {
		if g.Retained[word] != 0 {
			return true
		}
	}
	return false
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
