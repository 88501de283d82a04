package queue

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

// locateTopicsMax bounds the topics that one query searches.
const locateTopicsMax = 4096

// locate searches the topics in order of creation. An ID does not name its topic, and an index would cost every
// publish a row.
func locate(sh *shard.Shard, r query.Locate, now int64) (query.Located, error) {
	searched := 0
	for inc := range order.From(sh.Topics.ByInc, r.From) {
		name := sh.Topics.ByInc[inc].Name
		if sh.Store.Hidden(name) {
			continue
		}
		searched++
		if searched > locateTopicsMax {
			return query.Located{Next: inc}, nil
		}
		_, err := findTimeline(sh, query.Timeline{Topic: name, ID: r.ID}, now)
		if errs.CodeOf(err) != errs.MessageNotFound {
			return query.Located{Found: true, Topic: name}, err
		}
	}
	return query.Located{}, nil
}
