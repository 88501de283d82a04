package queue

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto/query"
)

func listAllGroups(sh *shard.Shard, r query.AllGroups, now int64) (p query.GroupPage, _ error) {
	for name := range listedTopics(sh, order.From(sh.Topics.ByName, r.Topic)) {
		groups, after := group.Of(sh.Topics.ByName[name]).ByName, ""
		if len(groups) == 0 {
			continue
		}
		if name == r.Topic {
			after = r.After
		}
		part, more, err := describeGroups(sh, groups, after, pageSize(r.Max)-len(p.Groups), now)
		p.Groups, p.More = append(p.Groups, part...), more
		if err != nil || more {
			return p, err
		}
	}
	return p, nil
}
