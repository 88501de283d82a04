package engine

import (
	"errors"

	"tercet.dev/tercet/engine/internal/keys"
)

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
		if e.speculations.awaitEarlier(lapsed) {
			continue
		}
		if err != nil {
			return Answer{}, err
		}
		return Answer{Stream: out}, nil
	}
}
