package block

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// A Retention is the number of seconds for which a message is kept after its publish, or 0 for ever. From feature
// level 10, the bit above them is set if the sender named it. Rows store the whole number.
type Retention uint64

const namedRetention Retention = 1 << 32

// RetentionOf returns the retention for a duration, which is rounded up to seconds.
func RetentionOf(d time.Duration, named bool) Retention {
	r := Retention(min((d+time.Second-1)/time.Second, math.MaxUint32))
	if named {
		r |= namedRetention
	}
	return r
}

// ParseRetention reads a retention in a row.
func ParseRetention(r *proto.Reader) Retention {
	return Retention(r.UpTo(uint64(namedRetention | math.MaxUint32)))
}

// Seconds returns the retention's length.
func (r Retention) Seconds() uint32 { return uint32(r) }

// Duration is Seconds as a duration.
func (r Retention) Duration() time.Duration { return time.Duration(r.Seconds()) * time.Second }

// Named reports whether the sender named the retention, which is then a promise to delete the message.
func (r Retention) Named() bool { return r&namedRetention != 0 }

// ExpiryAfter returns the time at which a message published at that time expires, or order.Never.
func ExpiryAfter(published int64, retention Retention) int64 {
	if retention == 0 {
		return order.Never
	}
	return published + int64(retention.Seconds())*1000
}

// WallExpiry returns the date on which a message expires, or 0 if it never does. That is its timestamp plus the retention,
// unless an outage or a step of the date has moved it by more than the clocks may differ.
func (r Retention) WallExpiry(s *store.State, published proto.Stamp) int64 {
	if r == 0 {
		return 0
	}
	planned, actual := ExpiryAfter(published.Wall, r), s.WallWhen(ExpiryAfter(published.Cluster, r))
	if s.Level >= feature.Level10 && store.Distance(planned, actual) > proto.DateSkewMax {
		return actual
	}
	return planned
}
