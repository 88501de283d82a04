package queue

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/contract/census"
)

// level6Handler returns the handler of a query in the form in which release 0.5.0 asks for
// census.QueryBacklogs or census.QueryAbandoned, and otherwise nil.
func level6Handler(q *proto.Query) handler {
	switch {
	case q.Kind == proto.QueryOverriddenGroups && q.Deployment != "":
		return queries[census.QueryAbandoned]
	case q.Kind == proto.QueryGroups && q.Deployment == "*":
		return level6Backlogs
	}
	return nil
}

func level6Backlogs(sh *shard.Shard, q *proto.Query) (proto.Answer, []uint64, error) {
	a, sizes, err := queries[census.QueryBacklogs](sh, q)
	for i := range a.Groups {
		if a.Last[i] == census.Restorable {
			a.Groups[i].Ready = max(a.Groups[i].Ready, 1)
		}
	}
	a.Last = ""
	return a, sizes, err
}
