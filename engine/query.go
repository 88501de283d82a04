package engine

import (
	"errors"

	"tercet.dev/tercet/engine/internal/keys"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/queue"
	"tercet.dev/tercet/engine/internal/stream"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// Query answers a read from the applied state. Returned messages include their payloads. It may be called from any goroutine.
func (e *Engine) Query(q Query) (Answer, error) {
	if proto.KeyQuery(q.Kind) && e.Level() >= feature.Level3 {
		return e.queryKeys(&q)
	}
	e.shard.DBMu.RLock()
	defer e.shard.DBMu.RUnlock()
	if err := e.Err(); err != nil { // checked under DBMu, so that Close cannot run between the check and the read
		return Answer{}, err
	}
	switch {
	case q.Kind >= proto.QueryStreamFirst:
		return stream.Query(e.shard, &q)
	case q.Kind == QueryVerify:
		return queue.VerifyAnswer(e.shard, &q)
	}
	e.shard.Topics.WarmCounts(&q)
	a, sizes, err := queue.Query(e.shard, &q)
	if err != nil {
		return Answer{}, err
	}
	total := uint64(0)
	for i, n := range sizes {
		if total += proto.RecordSize(n); total > proto.AnswerBytes && i > 0 {
			a.Next = a.Messages[i].Receipt.Offset
			a.Messages, a.More = a.Messages[:i], true
			break
		}
	}
	if len(a.Messages) > 0 {
		// Use LoadAll, which expects DBMu to be held. LoadDeliveries would take that lock a second time.
		err = e.shard.Topics.LoadAll(a.Messages)
		if errs.CodeOf(err) == errs.MessageNotFound {
			err = nil
			if a.Story != nil || q.Kind == QueryMessage {
				err = errs.Of(errs.MessageNotFound)
			}
		}
		queue.FinishAnswer(&a, &q)
	}
	if q.Kind == QueryBrowse {
		for i := range a.Messages {
			a.Messages[i].Receipt = Receipt{Shard: a.Messages[i].Receipt.Shard, Offset: a.Messages[i].Receipt.Offset}
		}
	}
	return a, err
}

// queryKeys answers a key query outside a transaction: under the lock if it is small, otherwise on a snapshot.
func (e *Engine) queryKeys(q *Query) (Answer, error) {
	for {
		out := &StreamAnswer{}
		lapsed, err := keys.ReadSmall(e.shard, q, out)
		if errors.Is(err, keys.ErrLargeRead) && q.Max == 0 {
			*out = StreamAnswer{}
			lapsed, err = keys.ReadLarge(e.shard.Keyspace, q, out)
		}
		// A running transaction takes effect as of its start, so it may still extend a key that this read saw as expired. Wait for it and
		// retry.
		if e.speculations.AwaitEarlier(lapsed) {
			continue
		}
		if err != nil {
			return Answer{}, err
		}
		return Answer{Stream: out}, nil
	}
}
