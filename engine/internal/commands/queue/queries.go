package queue

import (
	"hash/crc32"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// browseMax is the maximum number of items in one Answer.
const browseMax = 1000

// Query answers a query without loading payloads. The caller holds the shard's lock.
func Query(sh *shard.Shard, q *proto.Query) (proto.Answer, []uint64, error) {
	handle := level6Handler(q)
	if handle == nil {
		handle = queries[q.Kind]
	}
	if handle == nil {
		return proto.Answer{}, nil, errs.New(errs.BadRequest, "query kind %d is not known", q.Kind)
	}
	return handle(sh, q)
}

// queries maps each query kind to a handler that extracts its typed request from a Query. Query and Answer are the public and wire form, in
// which the kinds share fields.
var queries = map[proto.QueryKind]handler{
	proto.QueryTopic:  handle(func(q *proto.Query) topicRequest { return topicRequest{q.Topic} }),
	proto.QueryTopics: handle(func(q *proto.Query) topicsRequest { return topicsRequest{q.After, limitOf(q)} }),
	proto.QueryGroup:  handle(func(q *proto.Query) groupRequest { return groupRequest{targetOf(q), q.DrainRate} }),
	proto.QueryGroups: handle(func(q *proto.Query) groupsRequest {
		return groupsRequest{q.Topic, q.After, limitOf(q), false}
	}),
	proto.QueryAllGroups: handle(func(q *proto.Query) allGroupsRequest { return allGroupsRequest{q.Topic, q.After, limitOf(q)} }),
	proto.QueryGroupKeys: handle(func(q *proto.Query) keysRequest { return keysRequest{targetOf(q), limitOf(q)} }),
	proto.QueryOverriddenGroups: handle(func(q *proto.Query) overriddenRequest {
		return overriddenRequest{q.From, limitOf(q), false}
	}),
	proto.QueryDocuments: handle(func(q *proto.Query) documentsRequest {
		return documentsRequest{q.Table, q.Key, q.After, q.From, limitOf(q)}
	}),
	proto.QuerySeal: handle(func(q *proto.Query) sealRequest { return sealRequest{q.Topic, q.Group, orZero(q.Seal)} }),

	proto.QueryDeployments:     handle(func(q *proto.Query) inventoryRequest { return inventoryRequest(orZero(q.Inventory)) }),
	proto.QueryAbandonedGroups: handle(func(q *proto.Query) overriddenRequest { return overriddenRequest{q.From, limitOf(q), true} }),
	proto.QueryBacklogs:        handle(func(q *proto.Query) groupsRequest { return groupsRequest{q.Topic, q.After, limitOf(q), true} }),
	proto.QueryOverlap: handle(func(q *proto.Query) overlapRequest {
		return overlapRequest{targetOf(q), orZero(orZero(q.Inventory).Overlap), q.From}
	}),

	proto.QueryAnnouncing: handle(func(q *proto.Query) announcingRequest { return announcingRequest{q.From, limitOf(q)} }),
	proto.QueryUnannounced: handle(func(q *proto.Query) unannouncedRequest {
		return unannouncedRequest{targetOf(q), q.From, limitOf(q)}
	}),

	proto.QueryPeek:   handle(func(q *proto.Query) peekRequest { return peekRequest{targetOf(q), limitOf(q)} }),
	proto.QueryBrowse: handle(func(q *proto.Query) browseRequest { return browseRequest{targetOf(q), &q.Filter, q.From, limitOf(q)} }),
	proto.QueryParked: handle(func(q *proto.Query) deadLettersRequest {
		return deadLettersRequest{targetOf(q), &q.Parked, q.From, limitOf(q)}
	}),
	proto.QueryDelayed:  handle(func(q *proto.Query) delayedRequest { return delayedRequest{q.Topic, q.After, &q.Filter, limitOf(q)} }),
	proto.QueryMessage:  handle(func(q *proto.Query) messageRequest { return messageRequest{targetOf(q), q.ID} }),
	proto.QueryTimeline: handle(func(q *proto.Query) timelineRequest { return timelineRequest{q.Topic, q.ID} }),
	proto.QueryLocate:   handle(func(q *proto.Query) locateRequest { return locateRequest{q.ID, q.From} }),
	proto.QueryVerify:   handle(func(q *proto.Query) timelineRequest { return timelineRequest{q.Topic, q.ID} }),

	proto.QueryDelayedOf:         handle(func(q *proto.Query) delayedCountRequest { return delayedCountRequest{targetOf(q), q.From} }),
	proto.QueryGrant:             handle(func(q *proto.Query) leaseRequest { return leaseRequest{targetOf(q), q.From, q.Max} }),
	proto.QueryDue:               handle(func(q *proto.Query) dueRequest { return dueRequest{targetOf(q), q.After, q.Wait.Milliseconds()} }),
	proto.QueryGroupLimit:        handle(func(q *proto.Query) undeliveredRequest { return undeliveredRequest{targetOf(q), false} }),
	proto.QueryNewestUndelivered: handle(func(q *proto.Query) undeliveredRequest { return undeliveredRequest{targetOf(q), true} }),
}

// A request holds the arguments of one kind of query.
type request[R result] interface {
	// run computes the result as of cluster time now.
	run(sh *shard.Shard, now int64) (R, error)
}

// A result is the outcome of one kind of query.
type result interface {
	// answer converts the result to the wire form, and estimates the size of each message in it.
	answer() (a proto.Answer, sizes []uint64)
}

type handler func(sh *shard.Shard, q *proto.Query) (proto.Answer, []uint64, error)

func handle[R result, Q request[R]](parse func(*proto.Query) Q) handler {
	return func(sh *shard.Shard, q *proto.Query) (proto.Answer, []uint64, error) {
		r, err := parse(q).run(sh, max(q.Now, sh.Store.Stamp.Cluster))
		if err != nil {
			return proto.Answer{}, nil, err
		}
		a, sizes := r.answer()
		return a, sizes, nil
	}
}

func orZero[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

func limitOf(q *proto.Query) int { return min(max(q.Max, 1), browseMax) }

type target struct{ topic, group, deployment string }

func targetOf(q *proto.Query) target { return target{q.Topic, q.Group, q.Deployment} }

func findTopic(sh *shard.Shard, name string) (*topic.Topic, error) {
	if t := sh.Topics.ByName[name]; t != nil {
		return t, nil
	}
	return nil, errs.New(errs.TopicNotFound, "topic %q not found", name)
}

// find returns the topic and group. If only the group is missing, it returns the topic with the error.
func (x target) find(sh *shard.Shard) (t *topic.Topic, g *group.Group, err error) {
	if t, err = findTopic(sh, x.topic); err != nil {
		return nil, nil, err
	}
	g = group.Of(t).ByName[x.group]
	if g == nil {
		err = errs.New(errs.GroupNotFound, "consumer group %q not found", x.group)
	}
	return t, g, err
}

// FinishAnswer shapes an answer for its query kind once the payloads are loaded, and drops messages that were deleted meanwhile.
func FinishAnswer(a *proto.Answer, q *proto.Query) {
	switch {
	case a.Keys != nil:
		finishKeys(a)
	case a.Parked != nil:
		n := 0
		for i := range a.Messages { // iterate over Messages, not Parked: truncating the answer shortens only Messages
			if !a.Messages[i].Gone {
				a.Parked[n] = a.Parked[i]
				a.Parked[n].Delivery = a.Messages[i]
				n++
			}
		}
		a.Parked, a.Messages = a.Parked[:n], nil
	case a.Timeline != nil:
		if len(a.Messages) == 1 && !a.Messages[0].Gone {
			m := a.Messages[0]
			a.Timeline.Message, a.Timeline.Bytes, a.Timeline.CRC = m, int64(len(m.Body)), crc32.Checksum(m.Body, proto.Castagnoli)
			if m.Large != nil {
				a.Timeline.Bytes, a.Timeline.CRC = m.Large.Bytes, m.Large.CRC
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
