package queue

import (
	"errors"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// QueryInSteps is Query for the queries that keyed.UsesKeyIndex selects. The caller holds the write lock.
func QueryInSteps(sh *shard.Shard, q *proto.Query, pause keyed.Pause) (proto.Answer, []uint64, error) {
	for {
		_, g, _ := targetOf(q).find(sh)
		if g == nil || !g.Keyed() {
			return Query(sh, q)
		}
		if a, sizes, err := queryKeyed(sh, g, q, pause); !errors.Is(err, keyed.ErrReplaced) {
			return a, sizes, err
		}
	}
}

func queryKeyed(sh *shard.Shard, g *group.Group, q *proto.Query, pause keyed.Pause) (a proto.Answer, sizes []uint64, err error) {
	dep, limit := proto.Deployment(g.DeploymentOrDefault(q.Deployment)), min(limitOf(q), limits.ReceiveBatchMax)
	switch q.Kind {
	case proto.QueryGroupKeys:
		s, err := keyed.Summarize(sh.Groups, g, limit, q.Now, pause)
		return proto.Answer{Keys: s.Keys, Messages: s.Messages, Next: s.Total, More: s.Partial}, nil, err
	case proto.QueryPeek:
		a.Messages, sizes, err = keyed.Peek(sh.Groups, g, dep, limit, q.Now, pause)
	case proto.QueryNewestUndelivered:
		a, _, err = queries[proto.QueryGroupLimit](sh, q)
		if err == nil && a.Refusal == nil && !g.Paused() {
			a.Timeline, err = keyed.Newest(sh.Groups, g, dep, q.Now, pause)
		}
	default:
		return Query(sh, q)
	}
	return a, sizes, err
}

// Prepare applies a Prepare command, which has no result.
func Prepare(sh *shard.Shard, c *proto.Prepare, _ *proto.Result) {
	if !c.Restore {
		keyed.Prepare(sh.Groups, c)
	} else if g, _ := sh.Groups.Find(c.Topic, c.Group); g != nil {
		sh.Groups.Fold(g)
		sh.Groups.Audit(g).CatchUp()
		sh.Groups.Admit(g, 0)
		sh.Groups.Reconfigured(g)
	}
}
