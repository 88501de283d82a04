package push

import (
	"cmp"
	"hash/crc32"
	"strconv"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// A target is what delivery knows of a subscription. It has no readable group settings, because a
// subscription takes those that it omits from each topic's group: see topicWorker.resolve.
type target struct {
	ID, Topic, Group, Deployment, Type, BearerToken string
	RetryAfter, RetryAfterMax, Lease, Timeout       int64
	InlineMax, BatchSize, ChangedAt                 int64
	Paused, Retiring                                bool
	Secrets                                         []Secret
	Headers                                         map[string]string
	Revision                                        uint64
	asked                                           settings.Request
}

func (s *Subscription) target() *target {
	return &target{
		ID: s.ID, Topic: s.Topic, Group: s.Group, Deployment: s.Deployment, Type: s.Type, BearerToken: s.BearerToken,
		RetryAfter: s.RetryAfter, RetryAfterMax: s.RetryAfterMax, Lease: s.Lease, Timeout: s.Timeout,
		InlineMax: s.InlineMax, BatchSize: s.BatchSize, ChangedAt: s.ChangedAt, Paused: s.Paused, Secrets: s.Secrets, Revision: s.Revision,
		Retiring: s.Retiring, Headers: s.Headers, asked: settings.RequestOf(s, s.BatchSize),
	}
}

// effectiveIn returns the subscription's settings in a group, which is nil if it is not known.
func (s *target) effectiveIn(g *proto.GroupInfo) settings.Effective {
	if g == nil {
		return s.asked.Resolve(new(settings.Group), nil)
	}
	return s.asked.Resolve(new(g.OwnSettings()), &g.Settings)
}

// perRequest is how many messages a request may carry.
func (s *target) perRequest() int { return int(max(s.BatchSize, 1)) }

// attempts counts a message's deliveries since its last redrive, without its handoffs.
func attempts(d *proto.Delivery) uint32 {
	return cmp.Or(d.Attempt, d.Count-min(d.Count, uint32(d.Handoffs)))
}

// retryDelay returns the delay after a message's nth attempt has failed. A growing delay is shortened
// by up to a quarter, depending only on n and seed, so that the retries after an outage spread out.
func (s *target) retryDelay(n uint32, seed uint64) time.Duration {
	full := min(s.RetryAfter<<min(max(n, 1)-1, 32), s.RetryAfterMax)
	jitter := int64(crc32.ChecksumIEEE(strconv.AppendUint([]byte{byte(n)}, seed, 10))) % (full/4 + 1)
	return time.Duration(max(full-jitter, s.RetryAfter)) * time.Second
}

// keys returns the signing keys that are valid at nowMs.
func (s *target) keys(nowMs int64) [][]byte {
	var keys [][]byte
	for _, secret := range s.Secrets {
		if secret.Until != 0 && secret.Until <= nowMs {
			continue
		}
		if key, err := secretKey(secret.Text); err == nil {
			keys = append(keys, key)
		}
	}
	return keys
}
