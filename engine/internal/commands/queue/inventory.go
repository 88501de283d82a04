package queue

import (
	"unicode/utf8"

	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/query"
)

// inventoryWork bounds a page of an inventory. A topic, a group and 16 delayed messages each cost 1 per deployment.
const inventoryWork = 2000

func takeInventory(sh *shard.Shard, r query.Deployments, now int64) (inventory.Page, error) {
	p := inventory.Page{Now: now}
	for _, name := range r.Deployments {
		p.Usages = append(p.Usages, inventory.Usage{Idle: now - sh.Topics.LastPublish(proto.Deployment(name))})
	}
	if !r.Search {
		return p, nil
	}
	work := 0
	for _, name := range order.SortedWhere(sh.Topics.ByName, func(t *topic.Topic) bool {
		return t.Name > r.After && (!r.Groupless || len(group.Of(t).ByName) == 0) && searchable(sh, t)
	}) {
		t := sh.Topics.ByName[name]
		for i, deployment := range r.Deployments {
			if err := searchTopic(sh, t, deployment, &p.Usages[i], now); err != nil {
				return p, err
			}
			work += 1 + len(group.Of(t).ByName) + int(t.Delayed()/16)
		}
		if work >= inventoryWork {
			p.Next = name
			break
		}
	}
	return p, nil
}

// searchable leaves out empty and internal topics, and streams whose names JSON would change.
func searchable(sh *shard.Shard, t *topic.Topic) bool {
	return t.Next()+t.Delayed() > 0 && !sh.Store.Hidden(t.Name) && utf8.ValidString(t.Name)
}

// searchTopic adds a deployment's messages in one topic to u.
func searchTopic(sh *shard.Shard, t *topic.Topic, deployment string, u *inventory.Usage, now int64) error {
	dep := proto.Deployment(deployment)
	live, _, err := sh.Topics.NextOf(t, dep, 0, now)
	if err != nil {
		return err
	}
	delayed, more, err := sh.Delays.CountDelayed(t, func(run *block.RefRun) bool { return run.Dep == dep }, 0, now)
	if err != nil {
		return err
	}
	u.Stored = u.Stored || live != nil || delayed > 0
	groups := group.Of(t).ByName
	if len(groups) == 0 || sh.Groups.Unrouted.Of(t) != nil {
		groups = map[string]*group.Group{"": sh.Groups.New(t, "", 0)}
	}
	for _, name := range order.SortedKeys(groups) {
		g := groups[name]
		var info proto.GroupInfo
		g.At(now).Tally(&info, deployment)
		found := inventory.Group{Topic: t.Name, Name: name}
		unfinished := info.Ready > 0 || info.Unsettled+info.Parked > 0 || name != "" && g.Deployments.Owes(dep) && (delayed > 0 || more > 0)
		switch {
		case live == nil:
		case name == "" || !g.Deployments.Owes(dep):
			found.Unrouted, err = backlog.ReadyOf(sh.Groups, g, dep, now)
		case !unfinished:
			var b *block.Block
			b, _, err = backlog.FirstUndeliveredOf(sh.Groups, g, dep, order.Endless, now)
			unfinished = b != nil
		}
		if err != nil {
			return err
		}
		if name == "" {
			found.Unrouted += delayed
		}
		found.Polled = unfinished && !g.Subscribed() && !g.Polls.Abandoned() && !g.Cursors.Excluded(dep) && g.Deployments.Selects(g.Settings.Deployment)(dep)
		if unfinished || found.Unrouted > 0 {
			u.Groups = append(u.Groups, found)
		}
	}
	return nil
}
