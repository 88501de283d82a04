package gateway

import (
	"context"
	"strconv"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway/internal/tuple"
)

// idempotencyKey is the upstream key that stores an idempotency key of a topic and deployment. It has no TTL, because the
// volatile-* eviction policies (ElastiCache's default) evict exactly the keys that have one. Its expiry time is in keyIndex.
func idempotencyKey(topic, deployment, key string) string {
	return prefixOf(topic) + "key:" + deployment + ":" + key
}

// keyIndex is the sorted set of a topic's idempotency keys by expiry time.
func keyIndex(topic string) string { return prefixOf(topic) + "keys" }

// expireKeys deletes a topic's expired idempotency keys. It returns the time until the next one expires: 0 if more have
// expired already, negative if there is none.
func (g *Gateway) expireKeys(ctx context.Context, topic string) (time.Duration, error) {
	var expired []string
	for range sweepRounds {
		keys := append([]string{keyIndex(topic)}, expired...)
		var left int64
		err := g.up.call(ctx, true, func(c valkey.Client) error {
			result := scriptExpireKeys.Exec(ctx, c, keys, []string{strconv.Itoa(sweepScanMax), g.clock.arg()})
			return tuple.Of(result.ToArray()).Scan("the key expiry script", &expired, &left)
		})
		if err != nil || len(expired) == 0 {
			return time.Duration(left) * time.Millisecond, err
		}
	}
	return 0, nil
}

// expire deletes a topic's expired messages and idempotency keys. It returns the time until it must run again: 0 for now, negative for
// never.
func (g *Gateway) expire(ctx context.Context, k task) (time.Duration, error) {
	keys, err := g.expireKeys(ctx, k.topic)
	if err != nil {
		return 0, err
	}
	messages, err := g.sweep(ctx, k)
	if keys < 0 || messages < 0 {
		return max(keys, messages), err
	}
	return min(keys, messages), err
}
