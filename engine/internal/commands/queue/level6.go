package queue

import (
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
)

// level6Handler returns the handler of a query in the form in which release 0.5.0 asks for
// proto.QueryBacklogs or proto.QueryAbandonedGroups, and otherwise nil.
func level6Handler(q *proto.Query) handler {
	switch {
	case q.Kind == proto.QueryOverriddenGroups && q.Deployment != "":
		return queries[proto.QueryAbandonedGroups]
	case q.Kind == proto.QueryGroups && q.Deployment == "*":
		return level6Backlogs
	}
	return nil
}

func level6Backlogs(sh *shard.Shard, q *proto.Query) (proto.Answer, []uint64, error) {
	a, sizes, err := queries[proto.QueryBacklogs](sh, q)
	for i := range a.Groups {
		if a.Restorable[i] {
			a.Groups[i].Ready = max(a.Groups[i].Ready, 1)
		}
	}
	a.Restorable = nil
	return a, sizes, err
}
