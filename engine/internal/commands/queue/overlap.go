package queue

import (
	"cmp"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

// countOverlap examines proto.BrowseScanMax messages from an offset on.
func countOverlap(sh *shard.Shard, r query.Overlap, now int64) (p query.Count, err error) {
	t, err := findTopic(sh, r.Topic)
	if err != nil {
		return p, err
	}
	groups := group.Of(t).ByName
	c := comparison{sh: sh, now: now, topic: t, group: groups[r.Group], other: groups[r.Other],
		only: proto.Deployment(r.Deployment), except: deploymentSet(r.Except), continuing: deploymentSet(r.Continuing)}
	switch {
	case c.other == nil && len(c.continuing) == 0, c.group == nil && r.Parked:
		return p, nil
	case r.Parked:
		return c.deadLetters(r.From)
	case r.From > 0:
		return c.stored(r.From)
	case c.group != nil && !c.group.Deployments.SetsAside(c.only):
		p, err = c.stored(min(c.group.Cursors.Nearest(), c.group.At(now).Tally(new(proto.GroupInfo), r.Deployment)))
	case c.group != nil || !r.FromEnd:
		p, err = c.stored(0)
	}
	delayed, errDelayed := c.delayed()
	redriven, errRedriven := c.redriven()
	p.Count += delayed + redriven
	return p, cmp.Or(err, errDelayed, errRedriven)
}

// A comparison is a query.Overlap with its names resolved. Either group may be nil.
type comparison struct {
	sh                 *shard.Shard
	now                int64
	topic              *topic.Topic
	group, other       *group.Group
	only               uint64
	except, continuing map[uint64]bool
}

func (c *comparison) selects(dep uint64) bool {
	return (c.only == 0 || dep == c.only) && !c.except[dep]
}
func (c *comparison) continues(dep uint64) bool { return c.continuing[0] || c.continuing[dep] }

func (c *comparison) state(g *group.Group, off, dep uint64) proto.MessageState {
	if g == nil {
		return proto.StateReady
	}
	state, _ := g.At(c.now).StateOf(off, dep)
	return state
}

func awaitsDelivery(s proto.MessageState) bool {
	return s == proto.StateReady || s == proto.StateWaiting
}

// handled reports whether a message is selected, and the other group has run it or will. One that expired
// before that group's cursor passed it also counts.
func (c *comparison) handled(off, dep uint64) bool {
	if !c.selects(dep) {
		return false
	}
	s := c.state(c.other, off, dep)
	return s == proto.StateAcknowledged || s == proto.StateFinished || s == proto.StateCancelled ||
		s == proto.StateLeased || awaitsDelivery(s) && c.continues(dep)
}

func (c *comparison) stored(off uint64) (p query.Count, err error) {
	var b *block.Block
	for range proto.BrowseScanMax {
		var i uint32
		if c.only != 0 && (b == nil || off >= b.End()) {
			b, i, err = c.sh.Topics.NextOf(c.topic, c.only, off, c.now)
		} else {
			b, i, err = c.sh.Topics.FirstLive(c.topic, b, off, c.now, false)
		}
		if b == nil || err != nil {
			return p, err
		}
		at, dep := b.Base+uint64(i), b.Dep(i)
		if awaitsDelivery(c.state(c.group, at, dep)) && c.handled(at, dep) {
			p.Count++
		}
		off = at + 1
	}
	p.Next = off
	return p, nil
}

func (c *comparison) deadLetters(from uint64) (query.Count, error) {
	offs, next, err := c.group.At(c.now).DeadLetters(&proto.ParkedFilter{}, from, query.PageMax)
	p := query.Count{Next: next}
	for _, off := range offs {
		if c.handled(off, c.group.Unacked.Find(off).Dep()) {
			p.Count++
		}
	}
	return p, err
}

// delayed examines the first page of the delayed messages.
func (c *comparison) delayed() (n uint64, err error) {
	if len(c.continuing) > 0 {
		twice := func(run *block.RefRun) bool { return c.selects(run.Dep) && c.continues(run.Dep) }
		n, _, err = c.sh.Delays.CountDelayed(c.topic, twice, 0, c.now)
	}
	return n, err
}

// redriven examines the first retries that have outlived their messages, which stored does not see.
func (c *comparison) redriven() (n uint64, _ error) {
	if c.group == nil || len(c.group.Unacked.Retained()) == 0 {
		return 0, nil
	}
	for _, retry := range c.group.At(c.now).DueRetries(c.only, query.PageMax) {
		b, i, err := c.sh.Topics.FirstLive(c.topic, nil, retry.Off, c.now, false)
		if err != nil {
			return n, err
		}
		if (b == nil || b.Base+uint64(i) != retry.Off) && c.handled(retry.Off, c.group.Unacked.Find(retry.Off).Dep()) {
			n++
		}
	}
	return n, nil
}

func deploymentSet(names []string) map[uint64]bool {
	set := make(map[uint64]bool, len(names))
	for _, name := range names {
		set[proto.Deployment(name)] = true
	}
	return set
}
