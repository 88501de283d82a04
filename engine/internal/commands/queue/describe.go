package queue

import (
	"cmp"
	"iter"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

type topicPage struct {
	topics []proto.TopicInfo
	more   bool
}

func (p topicPage) answer() (proto.Answer, []uint64) {
	return proto.Answer{Topics: p.topics, More: p.more}, nil
}

type topicRequest struct{ name string }

func (r topicRequest) run(sh *shard.Shard, now int64) (topicPage, error) {
	t, err := findTopic(sh, r.name)
	if err != nil {
		return topicPage{}, err
	}
	info, err := topicInfo(sh.Topics, t, now)
	return topicPage{topics: []proto.TopicInfo{info}}, err
}

type topicsRequest struct {
	after string
	limit int
}

func (r topicsRequest) run(sh *shard.Shard, now int64) (p topicPage, err error) {
	p.topics, p.more, err = page(listedTopics(sh, order.After(sh.Topics.ByName, r.after)), r.limit, func(name string) (proto.TopicInfo, error) {
		return topicInfo(sh.Topics, sh.Topics.ByName[name], now)
	})
	return p, err
}

// listedTopics leaves out the names of hidden topics.
func listedTopics(sh *shard.Shard, names iter.Seq[string]) iter.Seq[string] {
	return func(yield func(string) bool) {
		names(func(name string) bool { return sh.Store.Hidden(name) || yield(name) })
	}
}

// page describes up to limit of the names.
func page[T any](names iter.Seq[string], limit int, describe func(name string) (T, error)) (items []T, more bool, err error) {
	for name := range names {
		if len(items) >= limit {
			return items, true, nil
		}
		item, err := describe(name)
		if err != nil {
			return nil, false, err
		}
		items = append(items, item)
	}
	return items, false, nil
}

type groupPage struct {
	groups     []proto.GroupInfo
	more       bool
	next       uint64 // the group number at which an overriddenRequest continues
	restorable []bool
}

func (p groupPage) answer() (proto.Answer, []uint64) {
	return proto.Answer{Groups: p.groups, More: p.more, Next: p.next, Restorable: p.restorable}, nil
}

type groupRequest struct {
	target
	drainRate uint64
}

func (r groupRequest) run(sh *shard.Shard, now int64) (groupPage, error) {
	_, g, err := r.find(sh)
	if err != nil {
		return groupPage{}, err
	}
	info, err := groupInfo(sh.Groups, g, r.deployment, now)
	if err == nil && r.drainRate > 0 {
		info.Expiring, err = countExpiring(sh.Groups, g, r.deployment, r.drainRate, now)
	}
	return groupPage{groups: []proto.GroupInfo{info}}, err
}

type groupsRequest struct {
	topic, after string
	limit        int
	// everyDeployment counts past a group's default deployment.
	everyDeployment bool
}

func (r groupsRequest) run(sh *shard.Shard, now int64) (p groupPage, err error) {
	t, err := findTopic(sh, r.topic)
	if err != nil {
		return p, err
	}
	groups := group.Of(t).ByName
	p.groups, p.more, err = page(order.After(groups, r.after), r.limit, func(name string) (proto.GroupInfo, error) {
		g := groups[name]
		info, err := groupInfo(sh.Groups, g, "", now)
		if err == nil && r.everyDeployment && g.Settings.Deployment != "" {
			info.Ready, _, err = backlog.ReadyOfAll(sh.Groups, g, now)
		}
		if r.everyDeployment {
			p.restorable = append(p.restorable, group.Auditor{Gs: sh.Groups, G: g, Now: now}.HasAside())
		}
		return info, err
	})
	return p, err
}

// overriddenRequest lists the names of the groups that have settings imposed by push subscriptions, in order of creation.
// A group with a roster also has its Layers.
type overriddenRequest struct {
	from  uint64
	limit int
	// abandoned lists those that have lost their subscriptions instead.
	abandoned bool
}

func (r overriddenRequest) run(sh *shard.Shard, _ int64) (p groupPage, _ error) {
	groups := slices.DeleteFunc(slices.Clone(sh.Groups.All), func(g *group.Group) bool {
		return g == nil || g.Inc < r.from || r.abandoned && !g.Abandoned() || !r.abandoned && g.Override.Layers == nil
	})
	slices.SortFunc(groups, func(a, b *group.Group) int { return cmp.Compare(a.Inc, b.Inc) })
	p.more = len(groups) > r.limit
	if p.more {
		groups, p.next = groups[:r.limit], groups[r.limit].Inc
	}
	for _, g := range groups {
		info := proto.GroupInfo{Topic: g.Topic.Name, Name: g.Name}
		if g.HasRoster() {
			info.Layers = proto.CloneLayers(g.Override.Layers)
		}
		p.groups = append(p.groups, info)
	}
	return p, nil
}

// keysRequest asks for the keys of a group that does not deliver by key, and so has none. See queryKeyed for the others.
type keysRequest struct {
	target
	limit int
}

func (r keysRequest) run(sh *shard.Shard, _ int64) (groupPage, error) {
	_, _, err := r.find(sh)
	return groupPage{}, err
}

// documentsRequest asks for the replicated configuration value with that key or, if key is empty, for those whose keys sort above after.
type documentsRequest struct {
	table, key, after string
	since             uint64
	limit             int
}

type documentPage struct {
	documents []proto.StoredDocument
	more      bool
}

func (p documentPage) answer() (proto.Answer, []uint64) {
	return proto.Answer{Documents: p.documents, More: p.more}, nil
}

func (r documentsRequest) run(sh *shard.Shard, _ int64) (p documentPage, _ error) {
	p.documents, p.more = sh.Documents.List(r.table, r.key, r.after, r.since, r.limit)
	return p, nil
}

func topicInfo(ts *topic.Set, t *topic.Topic, now int64) (proto.TopicInfo, error) {
	info := proto.TopicInfo{Name: t.Name, Incarnation: t.Inc, First: max(t.Floor().Offset, t.Gone(), t.First()), Next: t.Next(), Last: t.LastID(),
		Published: t.Published(), Bytes: t.Bytes(), Groups: len(group.Of(t).ByName), Delayed: t.Delayed(), Settings: t.Settings}
	b, i, err := ts.FirstLive(t, nil, 0, now, false)
	if err != nil {
		return info, err
	}
	if b == nil {
		info.First = t.Next()
		return info, nil
	}
	info.First, info.OldestAt = b.Base+uint64(i), b.PublishedWall(i)
	if ts.Store.Level < feature.Level3 {
		return info, nil
	}
	live, err := ts.LiveFrom(t, info.First, now)
	info.Dead = t.Next() - info.First - live
	return info, err
}

// groupInfo returns a group's statistics, restricted to one deployment if deployed is set.
func groupInfo(gs *group.Set, g *group.Group, deployed string, now int64) (proto.GroupInfo, error) {
	t, now := g.Topic, g.BeforeParking(now)
	info := proto.GroupInfo{Topic: t.Name, Name: g.Name, Incarnation: g.Inc, Position: g.LastID(), Offset: g.Next(),
		Delivered: g.Delivered(), Redelivered: g.Redelivered(), Acknowledged: g.Acked(), AgeMax: g.Ages.Greatest(now), CountMax: g.Counts.Greatest(now), Settings: g.Settings}
	info.Settings.ExcludeDeployments = slices.Clone(info.Settings.ExcludeDeployments) // the caller may modify the result
	lost, last := group.Auditor{Gs: gs, G: g, Now: max(now-group.LossLag, gs.Store.Stamp.Cluster)}.Lost()
	info.Layers, info.Lost = proto.CloneLayers(g.Override.Layers), lost
	if last > 0 {
		info.LostAt = gs.Store.WallWhen(last)
	}
	if deployed == settings.Unpinned && !g.HasPinned() && !g.HasRoster() {
		deployed = ""
	}
	oldest := g.Tally(&info, deployed, now)
	requeued := info.Ready
	var err error
	if name := g.DeploymentOrDefault(deployed); name == settings.Unpinned {
		info.Ready, err = backlog.ReadyWhere(gs, g, g.Selects(name), now)
	} else if name != "" {
		dep := proto.Deployment(name)
		b, i, e1 := backlog.FirstUndeliveredOf(gs, g, dep, order.Endless, now)
		if e1 != nil {
			return info, e1
		}
		if b != nil {
			oldest = min(oldest, b.Base+uint64(i))
		}
		info.Ready, err = backlog.ReadyOf(gs, g, dep, now)
	} else {
		var first uint64
		info.Ready, first, err = backlog.ReadyOfAll(gs, g, now)
		oldest = min(oldest, first)
	}
	info.ParkedUndeliveredBytes, info.ParkedUndeliveredPercent = g.ParkedUndelivered(info.Ready, now)
	info.Ready += requeued
	info.RateLimited = (info.Ready > 0 || info.Unsettled > info.Inflight) && rateLimited(g, now)
	if err != nil || oldest == order.Never {
		return info, err
	}
	b, i, err := gs.Topics.BlockAt(t, nil, oldest)
	if err != nil {
		return info, err
	}
	info.OldestAt = b.PublishedWall(i)
	return info, nil
}

// rateLimitedFor is how long, in ms, a group still counts as rate limited after its next delivery became allowed. At a high rate a token
// is available most of the time, while the receive that takes it is being committed.
const rateLimitedFor = 250

// rateLimited reports whether a group that has a backlog is waiting for its rate, or for the key rate of its next message.
func rateLimited(g *group.Group, now int64) bool {
	next := max(g.NextToken(), keyed.NextToken(g))
	return next > 0 && now < next+rateLimitedFor && !g.Paused()
}

// pollGap is how long, in ms, an allowed delivery may go unclaimed before the group counts as idle.
const pollGap = 60_000

// countExpiring estimates how many of a group's undelivered messages will expire before it reaches them. rate is in messages per 1000
// seconds. A message is reached once those before it have been consumed at that rate and the group's settings no longer delay it. A paused
// or idle group reaches none. The scan is bounded, and the result is extrapolated to the rest of the topic.
//
// rate is ignored while the group waits for its delivery rate: a short sample of a slow rate has either
// no delivery or too many.
func countExpiring(gs *group.Set, g *group.Group, deployed string, rate uint64, now int64) (uint64, error) {
	t, dep := g.Topic, proto.Deployment(g.DeploymentOrDefault(deployed))
	search := backlog.NewSearch(gs, g, peekSkipsMax, now)
	next := func(off uint64) (b *block.Block, i uint32, err error) {
		if dep != 0 {
			b, i, _, err = backlog.ScanUnreadOf(gs, g, dep, off, now)
			return b, i, err
		}
		if off < g.Next() && g.Behind() > 0 {
			if b, i, err = backlog.FirstSkipped(gs, g, off, now); b != nil || err != nil {
				return b, i, err
			}
		}
		return search.Next(0, off, order.Endless)
	}
	paced := rateLimited(g, now) || rate == proto.DrainNone && rateLimited(g, now-pollGap)
	none := g.Paused() || rate == proto.DrainNone && !paced
	keyRanks := map[uint64]uint64{}
	var count, rank, first, off uint64
	for looks := 2 * group.SkipsMax; looks > 0 && rank < 100*proto.BrowseScanMax; looks-- {
		b, i, err := next(off)
		if err != nil || b == nil {
			return count, err
		}
		if rank == 0 {
			first = b.Base + uint64(i)
		}
		for ; i < b.Count; i++ {
			x := b.Expiry(i)
			if x <= now || !g.WouldDeliver(dep, b, i) {
				continue
			}
			rank++
			// A message that expires takes no token.
			reached := max(g.TokenWait(rank-count, now), g.Held(b, i)-now)
			if !paced {
				reached = max(reached, int64(rank*1_000_000/rate))
			}
			if key := b.Key(i).ID(); key != 0 && g.HasKeyRate() {
				reached = max(reached, g.KeyTokenWait(key, keyRanks[key]+1, now))
				if reached < x-now {
					keyRanks[key]++
				}
			}
			if x != order.Never && (none || reached >= x-now) {
				count++
			}
		}
		off = b.End()
	}
	return count * (t.Next() - first) / max(off-first, 1), nil
}
