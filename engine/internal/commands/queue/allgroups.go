package queue

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
)

// allGroupsRequest lists the groups of all topics, from the one that follows a topic's group.
type allGroupsRequest struct {
	topic, after string
	limit        int
}

func (r allGroupsRequest) run(sh *shard.Shard, now int64) (p groupPage, _ error) {
	for name := range listedTopics(sh, order.From(sh.Topics.ByName, r.topic)) {
		if len(group.Of(sh.Topics.ByName[name]).ByName) == 0 {
			continue
		}
		one := groupsRequest{topic: name, limit: r.limit - len(p.groups)}
		if name == r.topic {
			one.after = r.after
		}
		part, err := one.run(sh, now)
		p.groups, p.more = append(p.groups, part.groups...), part.more
		if err != nil || p.more {
			return p, err
		}
	}
	return p, nil
}
