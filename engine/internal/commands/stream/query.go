package stream

import (
	"cmp"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// AnswerStream answers a query without changing state. It charges the entries' sizes to room but does not load their fields. Mu must be
// held.
func AnswerStream(sh *shard.Shard, q *proto.Query, room *proto.ReplyBudget) (proto.Answer, error) {
	return AnswerInSteps(sh, q, room, nil)
}

// AnswerInSteps is AnswerStream for a caller that can release the lock. pause does so while it calls a function.
func AnswerInSteps(sh *shard.Shard, q *proto.Query, room *proto.ReplyBudget, pause func(then func())) (proto.Answer, error) {
	now := max(q.Now, sh.Store.Stamp.Cluster)
	a := proto.Answer{Stream: &proto.StreamAnswer{}}
	switch {
	case q.Kind == proto.QueryCall || proto.KeyQuery(q.Kind):
		return a, keys.Answer(sh, q, now, a.Stream)
	case sh.Store.Level < feature.Level3 && q.DB != 0:
		return a, errs.Of(errs.Unsupported)
	case queries[q.Kind] == nil:
		return a, errs.New(errs.BadRequest, "query kind %d is not known", q.Kind)
	}
	return a, queries[q.Kind](reader{sh, now, room, pause}, wireQuery{q.Topic, q.Group, cmp.Or(q.Stream, &proto.StreamQuery{})}, a.Stream)
}

// wireQuery holds the fields of a proto.Query that stream queries use. In that public and wire form, the kinds share fields.
type wireQuery struct {
	key, group string
	*proto.StreamQuery
}

// queries maps each query kind to a handler that extracts its typed request from the wire form.
var queries = map[proto.QueryKind]handler{
	proto.QueryStreamRange:     handle(func(q wireQuery) rangeRequest { return rangeRequest{q.key, q.Start, q.End, q.Count, q.Reverse} }),
	proto.QueryStreamRead:      handle(func(q wireQuery) readRequest { return readRequest{q.Streams, q.Count, q.Total, q.Size} }),
	proto.QueryStreamLen:       handle(func(q wireQuery) lengthRequest { return lengthRequest{q.key} }),
	proto.QueryStreamInfo:      handle(func(q wireQuery) infoRequest { return infoRequest{q.key, q.Full, q.Count} }),
	proto.QueryStreamGroups:    handle(func(q wireQuery) groupsRequest { return groupsRequest{q.key} }),
	proto.QueryStreamConsumers: handle(func(q wireQuery) consumersRequest { return consumersRequest{q.key, q.group} }),
	proto.QueryStreamParked:    handle(func(q wireQuery) deadLettersRequest { return deadLettersRequest{q.key, q.group, q.Cursor, q.Count} }),
	proto.QueryPending:         handle(func(q wireQuery) pendingSummaryRequest { return pendingSummaryRequest{q.key, q.group} }),
	proto.QueryPendingRange: handle(func(q wireQuery) pendingRangeRequest {
		return pendingRangeRequest{q.key, q.group, q.Consumer, q.Start, q.End, q.Count, q.MinIdle}
	}),
}

// A request holds the arguments of one kind of query.
type request[R result] interface {
	run(r reader) (R, error)
}

// A result is the outcome of a query. put converts it to the wire form.
type result interface {
	put(out *proto.StreamAnswer)
}

type handler func(r reader, q wireQuery, out *proto.StreamAnswer) error

func handle[R result, Q request[R]](parse func(wireQuery) Q) handler {
	return func(r reader, q wireQuery, out *proto.StreamAnswer) error {
		res, err := parse(q).run(r)
		if err == nil {
			res.put(out)
		}
		return err
	}
}

// reader reads a shard's streams as of cluster time now, and charges what it returns to the reply budget room.
type reader struct {
	*shard.Shard
	now  int64
	room *proto.ReplyBudget
	// pause, if set, calls a function without the engine's lock.
	pause func(then func())
}

// stream returns the topic of a key, or nil if the key does not exist.
func (r reader) stream(key string) (*topic.Topic, error) {
	if r.Documents.Sealed(key) {
		return nil, errs.Of(errs.Moved)
	}
	t := r.Topics.ByNameAt(key, r.now)
	if t == nil && r.Keyspace.HoldsValue(key, r.now) {
		return nil, errs.Of(errs.WrongType)
	}
	return t, nil
}

// existing returns the topic of a key that must exist.
func (r reader) existing(key string) (*topic.Topic, error) {
	t, err := r.stream(key)
	if t == nil && err == nil {
		err = errs.Of(errs.TopicNotFound)
	}
	return t, err
}

// group returns a consumer group that must exist.
func (r reader) group(key, name string) (*group.Group, error) {
	t, err := r.existing(key)
	if err != nil {
		return nil, err
	}
	if g := group.Of(t).ByName[name]; g != nil {
		return g, nil
	}
	return nil, errs.Of(errs.GroupNotFound)
}
