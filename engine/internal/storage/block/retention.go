package block

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/internal/order"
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
