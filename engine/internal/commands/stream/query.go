package stream

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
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
	switch {
	case proto.KeyQuery(q.Kind):
		out, err := keys.Answer(sh, q, now)
		return proto.Answer{Stream: out}, err
	case sh.Store.Level < feature.Level3 && q.DB != 0:
		return proto.Answer{}, errs.Of(errs.Unsupported)
	case queries[q.Kind] == nil:
		return proto.Answer{}, errs.New(errs.BadRequest, "query kind %d is not known", q.Kind)
	}
	return queries[q.Kind](reader{sh, now, room, pause}, q)
}

var queries = map[proto.QueryKind]handler{
	proto.QueryStreamRange:     handle(xrange),
	proto.QueryStreamRead:      handle(xread),
	proto.QueryStreamLen:       handle(xlen),
	proto.QueryStreamInfo:      handle(xinfoStream),
	proto.QueryStreamGroups:    handle(xinfoGroups),
	proto.QueryStreamConsumers: handle(xinfoConsumers),
	proto.QueryStreamParked:    handle(listDeadLetters),
	proto.QueryPending:         handle(xpending),
	proto.QueryPendingRange:    handle(xpendingRange),
}

type handler func(r reader, q *proto.Query) (proto.Answer, error)

func handle[A any, R query.Served[R, A]](run func(reader, R) (A, error)) handler {
	return func(r reader, q *proto.Query) (proto.Answer, error) {
		return query.Serve(q, func(request R) (A, error) { return run(r, request) })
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
