package settings

import (
	"cmp"
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// A Subscriber is what one push subscription asks of its group. Group.Deployment is the
// subscription's deployment.
type Subscriber struct {
	Group
	// BatchSize is the number of messages in a request, or 0 without batches.
	BatchSize uint64
}

// subscribersEntry is the entry of an override's Extra that lists its subscribers, from feature
// level 5. It is not a setting, so Table.Accepts refuses it everywhere else.
const subscribersEntry = "subscribers"

// WithSubscribers returns an override that lists these subscribers instead of its own.
func WithSubscribers(override Group, subscribers []Subscriber) Group {
	var v Value
	for i := range subscribers {
		s := &subscribers[i]
		v.Names = append(v.Names, string(binary.AppendUvarint(AppendGroup(nil, &s.Group), s.BatchSize)))
	}
	override.Extra = override.Extra.with(subscribersEntry, v)
	return override
}

// Subscribers returns the subscribers that an override lists. ok is false if one is malformed.
func Subscribers(override *Group) (subscribers []Subscriber, ok bool) {
	for _, encoded := range override.Extra.Get(subscribersEntry).Names {
		r := codec.Reader{Rest: []byte(encoded)}
		subscribers = append(subscribers, Subscriber{ReadGroup(&r), r.UpTo(burstMax)})
		if r.Failed || len(r.Rest) > 0 {
			return nil, false
		}
	}
	return subscribers, true
}

// retiringEntry marks an override whose subscribers are all pinned and retiring, from feature level 6.
const retiringEntry = "retiring"

// WithRetiring returns an override with or without the mark that Retiring reads.
func WithRetiring(override Group, retiring bool) Group {
	var v Value
	if retiring {
		v.N = 1
	}
	override.Extra = override.Extra.with(retiringEntry, v)
	return override
}

// Retiring reports whether an override's subscribers are all pinned and retiring.
func Retiring(override *Group) bool { return override.Extra.Get(retiringEntry).N > 0 }

// tokenBuckets names the pairs of settings that make up one limit.
var tokenBuckets = [...]struct{ rate, burst string }{{"rate", "burst"}, {"keyRate", "keyBurst"}}

// Resolve returns the complete settings of an override's subscribers. Each takes what it omits from
// the group's own settings.
func Resolve(own, override *Group) []Subscriber {
	subscribers, _ := Subscribers(override)
	for i := range subscribers {
		subscribers[i] = subscribers[i].inherit(own)
	}
	return subscribers
}

// inherit returns s with the group's own value for each setting that it omits.
func (s Subscriber) inherit(own *Group) Subscriber {
	asked, table := s.Group, Subscriptions()
	table.Copy(&s.Group, own)
	for _, b := range tokenBuckets {
		if asked.Extra.Get(b.rate).N > 0 && own.Extra.Get(b.rate).N > 0 {
			s.Extra = s.Extra.with(b.burst, Value{}) // it was chosen for the group's rate
		}
	}
	table.Nonzero(&asked).Copy(&s.Group, &asked)
	if rate := s.Extra.Get("rate").N; rate > 0 && s.BatchSize > 1 && s.Extra.Get("burst").N == 0 {
		s.Extra = s.Extra.with("burst", Value{N: min(s.BatchSize-1+DefaultBurst(rate), burstMax)})
	}
	return s
}

// Combine returns the settings of a group that one or more subscribers share.
func Combine(subscribers []Subscriber) (g Group) {
	for _, setting := range Subscriptions() {
		v := setting.Get(&subscribers[0].Group)
		for i := 1; i < len(subscribers); i++ {
			v = Value{N: min(setting.Combine(v.N, setting.Get(&subscribers[i].Group).N), max(setting.Max, 1))}
		}
		setting.Set(&g, v)
	}
	// An omitted burst is not unlimited: it is the default of that subscriber's rate.
	for _, b := range tokenBuckets {
		burst := g.Extra.Get(b.burst).N
		for i := range subscribers {
			if x := subscribers[i].Extra; x.Get(b.rate).N > 0 {
				burst = min(burst, cmp.Or(x.Get(b.burst).N, DefaultBurst(x.Get(b.rate).N)))
			}
		}
		g.Extra = g.Extra.with(b.burst, Value{N: burst})
	}
	return g
}

// RateBatch returns how many deliveries a group's rate releases together, given the result of
// Resolve: the smallest batch size among the subscribers that have a rate.
func RateBatch(resolved []Subscriber) uint64 {
	var batch uint64
	for i := range resolved {
		if s := &resolved[i]; s.Extra.Get("rate").N > 0 {
			batch = Strictest(batch, max(s.BatchSize, 1))
		}
	}
	return max(batch, 1)
}
