package queue

import (
	"hash/crc32"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/internal/backlog"
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/keyed"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// browseMax is the maximum number of items in one Answer.
const browseMax = 1000

// Query builds the answer without loading payloads. sizes holds the estimated size of each message.
func Query(sh *shard.Shard, q *proto.Query) (a proto.Answer, sizes []uint64, err error) {
	if sh.Mu.RLock(); keyed.UsesKeyIndex(sh.Groups, q) {
		sh.Mu.RUnlock()
		sh.Mu.Lock()
		defer sh.Mu.Unlock()
	} else {
		defer sh.Mu.RUnlock()
	}
	defer sh.RecoverPageFault(&err)
	return QueryLocked(sh, q)
}

// QueryLocked is query with mu held.
func QueryLocked(sh *shard.Shard, q *proto.Query) (proto.Answer, []uint64, error) {
	now := max(q.Now, sh.Stamp.Cluster)
	limit := min(max(q.Max, 1), browseMax)
	var a proto.Answer
	if q.Kind == proto.QueryTopics {
		names := order.SortedWhere(sh.Topics.ByName, func(t *topic.Topic) bool { return !sh.Hidden(t.Name) })
		for _, name := range names[sort.Search(len(names), func(i int) bool { return names[i] > q.After }):] {
			if len(a.Topics) == limit {
				a.More = true
				break
			}
			info, err := topicInfo(sh.Topics, sh.Topics.ByName[name], now)
			if err != nil {
				return a, nil, err
			}
			a.Topics = append(a.Topics, info)
		}
		return a, nil, nil
	}
	if q.Kind == proto.QueryDue {
		a, err := dueAnswer(sh, q, now)
		return a, nil, err
	}
	if q.Kind == proto.QueryDocuments {
		return sh.Documents.Query(q, limit), nil, nil
	}
	if q.Kind == proto.QueryOverriddenGroups {
		return group.OverriddenGroups(sh.Groups.All, q.From, limit), nil, nil
	}
	t := sh.Topics.ByName[q.Topic]
	if t == nil {
		switch q.Kind {
		case proto.QueryPeek:
			return a, nil, nil
		case proto.QueryMessage:
			return a, nil, errs.Of(errs.MessageNotFound)
		}
		return a, nil, errs.New(errs.TopicNotFound, "topic %q not found", q.Topic)
	}
	switch q.Kind {
	case proto.QueryPeek:
		return peek(sh.Groups, t, group.Of(t).ByName[q.Group], q.Deployment, min(limit, limits.ReceiveBatchMax), now)
	case proto.QueryBrowse:
		g := group.Of(t).ByName[q.Group]
		if g == nil && q.Group != "" {
			return a, nil, errs.New(errs.GroupNotFound, "consumer group %q not found", q.Group)
		}
		return browse(sh.Groups, t, g, q, limit, now)
	case proto.QueryParked:
		g := group.Of(t).ByName[q.Group]
		if g == nil {
			return a, nil, errs.New(errs.GroupNotFound, "consumer group %q not found", q.Group)
		}
		return parkedAnswer(sh.Groups, g, q, limit, now)
	case proto.QueryGroupKeys:
		g := group.Of(t).ByName[q.Group]
		if g == nil {
			return a, nil, errs.New(errs.GroupNotFound, "consumer group %q not found", q.Group)
		}
		return keyed.KeysAnswer(sh.Groups, g, min(limit, limits.ReceiveBatchMax)), nil, nil
	case proto.QueryStory:
		a, err := timelineAnswer(sh, t, q, now)
		return a, nil, err
	case proto.QueryMessage:
		return messageAnswer(sh, t, q, now)
	case proto.QueryDelayed:
		a, err := sh.Delays.DelayedAnswer(t, q, limit, now)
		return a, nil, err
	case proto.QueryGroupLimit, proto.QueryNewestUndelivered:
		a, err := undeliveredAnswer(sh.Groups, t, q, now)
		return a, nil, err
	case proto.QueryDelayedOf:
		count, next, err := sh.Delays.CountDelayed(t, proto.Deployment(q.Deployment), q.From, now)
		a.Topics, a.Next = []proto.TopicInfo{{Name: t.Name, Delayed: count}}, next
		return a, nil, err
	case proto.QueryTopic:
		info, err := topicInfo(sh.Topics, t, now)
		a.Topics = []proto.TopicInfo{info}
		return a, nil, err
	case proto.QueryGroup:
		g := group.Of(t).ByName[q.Group]
		if g == nil {
			return a, nil, errs.New(errs.GroupNotFound, "consumer group %q not found", q.Group)
		}
		info, err := groupInfo(sh.Groups, g, q.Deployment, now)
		if err == nil && q.DrainRate > 0 {
			info.Expiring, err = countExpiring(sh.Groups, g, q.Deployment, q.DrainRate, now)
		}
		a.Groups = []proto.GroupInfo{info}
		return a, nil, err
	case proto.QueryGrant:
		if g := group.Of(t).ByName[q.Group]; g != nil {
			a = leaseAnswer(sh.Store, g, q.From, q.Max, now)
		}
		return a, nil, nil
	case proto.QueryGroups:
		names := order.SortedKeys(group.Of(t).ByName)
		for _, name := range names[sort.Search(len(names), func(i int) bool { return names[i] > q.After }):] {
			if len(a.Groups) == limit {
				a.More = true
				break
			}
			info, err := groupInfo(sh.Groups, group.Of(t).ByName[name], "", now)
			if err != nil {
				return a, nil, err
			}
			a.Groups = append(a.Groups, info)
		}
		return a, nil, nil
	}
	return a, nil, errs.New(errs.BadRequest, "query kind %d is not known", q.Kind)
}

func peek(gs *group.Set, t *topic.Topic, g *group.Group, deployed string, limit int, now int64) (proto.Answer, []uint64, error) {
	var a proto.Answer
	var sizes []uint64
	add := func(b *block.Block, i uint32, count uint32) {
		d := gs.DeliveryAt(t, g, b, i)
		d.Count = count + 1
		d.LeaseUntil = gs.Stamp.Wall
		a.Messages = append(a.Messages, d)
		sizes = append(sizes, b.SizeOf(i))
	}
	if g != nil {
		deployed = g.DeploymentOrDefault(deployed)
	}
	dep := proto.Deployment(deployed)
	if g != nil && group.ByKey(&g.Settings) {
		a, sizes = keyed.Peek(gs, g, dep, limit, now)
		return a, sizes, nil
	}
	open := g == nil || !g.Paused() && gs.HasRoomAt(g, now)
	room := func() bool { return open && len(a.Messages) < limit }
	fresh := func(off uint64) (*block.Block, uint32, error) {
		if g == nil {
			return gs.Topics.NextOf(t, dep, off, now)
		}
		return backlog.FirstUndeliveredFrom(gs, g, dep, off, order.Endless, now)
	}
	for off := uint64(0); dep != 0 && room(); off++ {
		b, i, err := fresh(off)
		if err != nil {
			return a, nil, err
		}
		if b == nil || g != nil && g.Held(b, i) > now {
			break
		}
		add(b, i, 0)
		off = b.Base + uint64(i)
	}
	off, held := uint64(0), false
	if g != nil {
		off = g.Next
	}
	if dep == 0 && g != nil && g.Behind > 0 {
		for from := uint64(0); room() && !held; from++ {
			b, i, err := backlog.FirstSkipped(gs, g, from, now)
			if err != nil {
				return a, nil, err
			}
			if b == nil {
				break
			}
			if held = g.Held(b, i) > now; !held {
				add(b, i, 0)
			}
			from = b.Base + uint64(i)
		}
	}
	for looks := group.SkipsMax; dep == 0 && !held && room(); {
		b, i, err := gs.Topics.FirstLive(t, nil, off, now, false)
		if err != nil {
			return a, nil, err
		}
		if b == nil {
			break
		}
		off = b.Base + uint64(i)
		if g != nil {
			if n := g.Skips(b, i); n > 0 {
				if looks--; looks == 0 {
					break
				}
				off += uint64(n)
				continue
			}
		}
		if g == nil || (g.Ahead == 0 || g.Find(off) == nil) && proto.Less(g.Pos, b.StreamOf(i)) {
			if g != nil && g.Held(b, i) > now {
				break
			}
			add(b, i, 0)
		}
		off++
	}
	if g == nil || g.Paused() || len(a.Messages) == limit || !open && gs.Level >= feature.Level3 {
		return a, sizes, nil
	}
	for _, x := range g.DueRetries(dep, limit-len(a.Messages), now) {
		l := g.Find(x.Off)
		b, i, err := gs.Topics.BlockAt(t, g.Cur, x.Off)
		if err != nil {
			return a, nil, err
		}
		d := gs.RedeliveryIn(b, i, g, l)
		d.Receipt.Epoch, d.Count, d.LeaseUntil = 0, l.Count+1, gs.Stamp.Wall
		a.Messages = append(a.Messages, d)
		sizes = append(sizes, b.SizeOf(i))
	}
	return a, sizes, nil
}

func browse(gs *group.Set, t *topic.Topic, g *group.Group, q *proto.Query, limit int, now int64) (proto.Answer, []uint64, error) {
	from, looks := q.From, proto.BrowseScanMax
	var a proto.Answer
	var sizes []uint64
	var hint *block.Block
	for {
		b, i, err := gs.Topics.FirstLive(t, hint, from, now, false)
		if err != nil || b == nil {
			return a, sizes, err
		}
		hint = b
		from = b.Base + uint64(i)
		if len(a.Messages) == limit || looks == 0 {
			a.Next, a.More = from, true
			return a, sizes, nil
		}
		looks--
		if !matchesMetadata(&q.Filter, g, b, i, now) {
			from++
			continue
		}
		a.Messages = append(a.Messages, gs.DeliveryAt(t, nil, b, i))
		sizes = append(sizes, b.SizeOf(i))
		from++
	}
}

func topicInfo(ts *topic.Set, t *topic.Topic, now int64) (proto.TopicInfo, error) {
	info := proto.TopicInfo{Name: t.Name, Incarnation: t.Inc, First: max(t.Floor.Offset, t.Gone, t.First), Next: t.Next, Last: t.Last,
		Published: t.Published, Bytes: t.Bytes, Groups: len(group.Of(t).ByName), Delayed: t.Delayed, Settings: t.Settings}
	b, i, err := ts.FirstLive(t, nil, 0, now, false)
	if err != nil {
		return info, err
	}
	if b == nil {
		info.First = t.Next
		return info, nil
	}
	info.First, info.OldestAt = b.Base+uint64(i), b.PublishedWall(i)
	if ts.Level < feature.Level3 {
		return info, nil
	}
	live, err := ts.LiveFrom(t, info.First, now)
	info.Dead = t.Next - info.First - live
	return info, err
}

// groupInfo returns a group's statistics, restricted to one deployment if deployed is set.
func groupInfo(gs *group.Set, g *group.Group, deployed string, now int64) (proto.GroupInfo, error) {
	t := g.Topic
	info := proto.GroupInfo{Topic: t.Name, Name: g.Name, Incarnation: g.Inc, Position: g.Pos, Offset: g.Next,
		Delivered: g.Delivered, Redelivered: g.Redelivered, Acknowledged: g.Acked, AgeMax: g.Ages.Greatest(now), CountMax: g.Counts.Greatest(now), Settings: g.Settings}
	info.Settings.ExcludeDeployments = slices.Clone(info.Settings.ExcludeDeployments) // the caller may modify the result
	lost, last := group.Auditor{Gs: gs, G: g, Now: max(now-group.LossLag, gs.Stamp.Cluster)}.Lost()
	if info.Layers, info.Lost = proto.CloneLayers(g.Override.Layers), lost; last > 0 {
		info.LostAt = gs.WallWhen(last)
	}
	oldest := g.Tally(&info, proto.Deployment(deployed), now)
	var err error
	if name := g.DeploymentOrDefault(deployed); name != "" {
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

// FinishAnswer shapes an answer for its query kind once the payloads are loaded, and drops messages that
// were deleted meanwhile.
func FinishAnswer(a *proto.Answer, q *proto.Query) {
	switch {
	case a.Keys != nil:
		finishKeys(a)
	case a.Parked != nil:
		n := 0
		for i := range a.Messages { // a.Parked is longer if the answer was truncated
			if !a.Messages[i].Gone {
				a.Parked[n] = a.Parked[i]
				a.Parked[n].Delivery = a.Messages[i]
				n++
			}
		}
		a.Parked, a.Messages = a.Parked[:n], nil
	case a.Story != nil:
		if len(a.Messages) == 1 && !a.Messages[0].Gone {
			m := a.Messages[0]
			a.Story.Message, a.Story.Bytes, a.Story.CRC = m, int64(len(m.Body)), crc32.Checksum(m.Body, proto.Castagnoli)
			if m.Large != nil {
				a.Story.Bytes, a.Story.CRC = m.Large.Bytes, m.Large.CRC
			}
		}
		a.Messages = nil
	default:
		a.Messages = slices.DeleteFunc(a.Messages, func(d proto.Delivery) bool { return d.Gone || !matchesContent(&q.Filter, &d) })
	}
}

// finishKeys sets each key's name from the headers of its loaded message, then drops the messages from the answer.
func finishKeys(a *proto.Answer) {
	for i := range a.Keys {
		a.Keys[i].Key = proto.MessageKey(a.Messages[i].Headers)
	}
	a.Keys, a.Messages = slices.DeleteFunc(a.Keys, func(k proto.GroupKey) bool { return k.Key == "" }), nil
}
