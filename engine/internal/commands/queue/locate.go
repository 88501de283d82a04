package queue

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// locateTopicsMax bounds the topics that one query searches.
const locateTopicsMax = 4096

// locateRequest asks for the topic of a message. An ID does not name it, and an index would cost every publish a row, so the
// topics are searched in order of creation.
type locateRequest struct {
	id   proto.MessageID
	from uint64
}

type location struct {
	topics []proto.TopicInfo // at most one, with only its name
	next   uint64
}

func (l location) answer() (proto.Answer, []uint64) {
	return proto.Answer{Topics: l.topics, Next: l.next}, nil
}

func (r locateRequest) run(sh *shard.Shard, now int64) (location, error) {
	searched := 0
	for inc := range order.From(sh.Topics.ByInc, r.from) {
		name := sh.Topics.ByInc[inc].Name
		if sh.Store.Hidden(name) {
			continue
		}
		searched++
		if searched > locateTopicsMax {
			return location{next: inc}, nil
		}
		_, err := timelineRequest{name, r.id}.run(sh, now)
		if errs.CodeOf(err) != errs.MessageNotFound {
			return location{topics: []proto.TopicInfo{{Name: name}}}, err
		}
	}
	return location{}, nil
}
