package queue

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/limits"
)

type messagePage struct {
	messages []proto.Delivery
	sizes    []uint64
	next     uint64 // the offset at which the list continues, if more is set
	more     bool
}

func (p messagePage) answer() (proto.Answer, []uint64) {
	return proto.Answer{Messages: p.messages, Next: p.next, More: p.more}, p.sizes
}

// peekSkipsMax bounds the delivered messages that a peek passes one by one. A receive passes no more.
const peekSkipsMax = 128 * group.SkipsMax

// peekRequest asks what a receive would return. A group that does not exist counts as a new one.
type peekRequest struct {
	target
	limit int
}

func (r peekRequest) run(sh *shard.Shard, now int64) (p messagePage, _ error) {
	gs, deployed, limit := sh.Groups, r.deployment, min(r.limit, limits.ReceiveBatchMax)
	t, g, _ := r.find(sh)
	if t == nil {
		return p, nil
	}
	add := func(b *block.Block, i uint32, count uint32) {
		d := gs.DeliveryAt(t, g, b, i)
		d.Count = count + 1
		d.LeaseUntil = gs.Store.Stamp.Wall
		p.messages = append(p.messages, d)
		p.sizes = append(p.sizes, b.SizeOf(i))
	}
	if g != nil {
		deployed = g.DeploymentOrDefault(deployed)
	}
	dep := proto.Deployment(deployed)
	open := g == nil || !g.Paused() && gs.HasRoomAt(g, now)
	room := func() bool { return open && len(p.messages) < limit }
	search := backlog.NewSearch(gs, g, peekSkipsMax, now)
	fresh := func(off uint64) (*block.Block, uint32, error) {
		switch {
		case g != nil:
			return search.Next(dep, off, order.Endless)
		case dep != 0:
			return gs.Topics.NextOf(t, dep, off, now)
		}
		return gs.Topics.FirstLive(t, nil, off, now, false)
	}
	held := false
	if dep == 0 && g != nil && g.Behind() > 0 {
		for from := uint64(0); room() && !held; from++ {
			b, i, err := backlog.FirstSkipped(gs, g, from, now)
			if err != nil {
				return p, err
			}
			if b == nil {
				break
			}
			held = g.Held(b, i) > now
			if !held {
				add(b, i, 0)
			}
			from = b.Base + uint64(i)
		}
	}
	for off := uint64(0); !held && room(); off++ {
		b, i, err := fresh(off)
		if err != nil {
			return p, err
		}
		if b == nil || g != nil && g.Held(b, i) > now {
			break
		}
		add(b, i, 0)
		off = b.Base + uint64(i)
	}
	p.more = search.Exhausted()
	if g == nil || g.Paused() || len(p.messages) == limit || !open && gs.Store.Level >= feature.Level3 {
		return p, nil
	}
	for _, x := range g.DueRetries(dep, limit-len(p.messages), now) {
		l := g.Find(x.Off)
		b, i, err := gs.Topics.BlockAt(t, g.BlockHint(), x.Off)
		if err != nil {
			return p, err
		}
		d := gs.RedeliveryIn(b, i, g, l)
		d.Receipt.Epoch, d.Count, d.LeaseUntil = 0, l.Count()+1, gs.Store.Stamp.Wall
		p.messages = append(p.messages, d)
		p.sizes = append(p.sizes, b.SizeOf(i))
	}
	return p, nil
}

// matchesContent applies the header condition, which needs the loaded message.
func matchesContent(f *proto.MessageFilter, d *proto.Delivery) bool {
	return f.Header == "" || slices.ContainsFunc(d.Headers, func(h proto.Header) bool {
		return h.Name == f.Header && (f.Value == "" || h.Value == f.Value)
	})
}

// matchesMetadata applies the conditions that need no payload: publish time and state.
func matchesMetadata(f *proto.MessageFilter, g *group.Group, b *block.Block, i uint32, now int64) bool {
	if at := b.PublishedWall(i); f.Since != 0 && at < f.Since || f.Until != 0 && at >= f.Until {
		return false
	}
	switch {
	case f.State == proto.StateAny:
		return true
	case g == nil:
		return f.State == proto.StateReady
	}
	state, _ := g.StateOf(b.Base+uint64(i), b.Dep(i), now)
	return state == f.State
}

// deadLettersRequest lists dead letters. With settings.Unpinned, a page has only its first that no
// subscription would take.
type deadLettersRequest struct {
	target
	filter *proto.ParkedFilter
	from   uint64
	limit  int
}

// deadLetterPage is a page of dead letters. Their messages are kept in a separate list until the payloads are loaded.
type deadLetterPage struct {
	messagePage
	parked []proto.ParkedMessage
}

func (p deadLetterPage) answer() (proto.Answer, []uint64) {
	a, sizes := p.messagePage.answer()
	a.Parked = p.parked
	return a, sizes
}

func (r deadLettersRequest) run(sh *shard.Shard, now int64) (p deadLetterPage, _ error) {
	_, g, err := r.find(sh)
	if err != nil {
		return p, err
	}
	gs := sh.Groups
	offs, next, err := gs.SelectDeadLetters(g, r.filter, r.from, r.limit, now)
	if err != nil {
		return p, err
	}
	for _, off := range offs {
		v, _ := g.View(off, g.Find(off), now)
		if r.deployment == settings.Unpinned && (len(p.parked) > 0 || !g.Unpushed(v.Dep())) {
			continue
		}
		d, size, err := unackedDelivery(gs, g, off, &v)
		if err != nil {
			return p, err
		}
		d.Count = v.Count()
		p.messages = append(p.messages, d)
		p.parked = append(p.parked, proto.ParkedMessage{ParkedAt: gs.Store.WallWhen(v.Deadline()), Reason: v.Reason(),
			Error: g.LastError(off, &v), FirstError: g.FirstError(off, &v)})
		p.sizes = append(p.sizes, size)
	}
	p.next, p.more = next, next != 0
	return p, nil
}

// unackedDelivery returns the Delivery of a message in the unacknowledged set, and an estimate of its size.
func unackedDelivery(gs *group.Set, g *group.Group, off uint64, l *group.Lease) (proto.Delivery, uint64, error) {
	b, i, err := gs.Topics.BlockAt(g.Topic, nil, off)
	if err != nil {
		return proto.Delivery{}, 0, err
	}
	d := gs.RedeliveryIn(b, i, g, l)
	if l.Expiry() != order.Never {
		d.ExpiresAt = gs.Store.WallAt(l.Expiry())
	}
	d.Receipt.Epoch, d.LeaseUntil = 0, 0
	return d, b.SizeOf(i), nil
}

type delayedRequest struct {
	topic, cursor string
	filter        *proto.MessageFilter
	limit         int
}

type delayedPage delay.Page

func (p delayedPage) answer() (proto.Answer, []uint64) {
	return proto.Answer{Messages: p.Messages, More: p.More, Last: p.Last}, nil
}

func (r delayedRequest) run(sh *shard.Shard, now int64) (delayedPage, error) {
	t, err := findTopic(sh, r.topic)
	if err != nil {
		return delayedPage{}, err
	}
	p, err := sh.Delays.List(t, r.cursor, r.filter, r.limit, now)
	return delayedPage(p), err
}

// delayedCountRequest counts the delayed messages of a deployment that were published from Raft index from on.
// With a group, it leaves out those that the group will set aside.
type delayedCountRequest struct {
	target
	from uint64
}

type delayedCount struct {
	topic string
	count uint64
	next  uint64 // the index at which counting continues, or 0 at the end
}

func (c delayedCount) answer() (proto.Answer, []uint64) {
	return proto.Answer{Topics: []proto.TopicInfo{{Name: c.topic, Delayed: c.count}}, Next: c.next}, nil
}

func (r delayedCountRequest) run(sh *shard.Shard, now int64) (delayedCount, error) {
	t, g, err := r.find(sh)
	if t == nil {
		return delayedCount{}, err
	}
	dep := proto.Deployment(r.deployment)
	matches := func(run *block.RefRun) bool { return run.Dep == dep }
	if g != nil {
		selected := g.Selects(r.deployment)
		matches = func(run *block.RefRun) bool { return selected(run.Dep) && !g.SetsAsideDelayed(run) }
	}
	count, next, err := sh.Delays.CountDelayed(t, matches, r.from, now)
	return delayedCount{t.Name, count, next}, err
}
