package rate

import (
	"cmp"
	"encoding/binary"
	"math"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
)

// token is the cost of one delivery. It is the number of milliseconds in a day, so a rate of n a day refills n units per millisecond.
const token = 24 * 60 * 60 * 1000

// A Limit is a rate and a burst. The zero Limit allows everything.
type Limit struct{ perDay, burst, batch int64 }

// NewLimit returns the limit for a number of deliveries per day, or the zero Limit for 0. A burst of 0 selects the default.
func NewLimit(perDay, burst uint64) Limit {
	if perDay == 0 {
		return Limit{}
	}
	return Limit{int64(perDay), int64(cmp.Or(burst, settings.DefaultBurst(perDay))), 1}
}

// InBatches returns a limit that allows deliveries only in multiples of n, or of the burst if that
// is smaller. A consumer with a backlog would otherwise take each token as it accrues.
func (l Limit) InBatches(n uint64) Limit {
	l.batch = min(int64(n), l.burst)
	return l
}

// Enabled reports whether l limits anything.
func (l Limit) Enabled() bool { return l.perDay > 0 }

// A Bucket is the state of a token bucket. The zero Bucket is full.
type Bucket struct {
	at   int64 // the time of the last delivery
	used int64 // the units missing from the bucket just after it
}

// Idle returns the time from the last delivery until now, or -1 if there was none.
func (b Bucket) Idle(now int64) int64 {
	if b == (Bucket{}) {
		return -1
	}
	return max(now-b.at, 0)
}

// Append appends the encoding of b.
func (b Bucket) Append(to []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(to, uint64(b.at)), uint64(b.used))
}

// ReadBucket decodes what Bucket.Append wrote.
func ReadBucket(r *codec.Reader) Bucket {
	return Bucket{at: int64(r.UpTo(1 << 61)), used: int64(r.UpTo(1 << 61))}
}

// Available returns the number of deliveries that b allows at now.
func (l Limit) Available(b Bucket, now int64) int {
	if !l.Enabled() {
		return math.MaxInt
	}
	n := l.burst - ceilDiv(l.usedAt(b, now), token)
	return int(n - n%l.batch)
}

// NextAt returns the time from which b allows a delivery, or 0 if its last delivery left a token.
func (l Limit) NextAt(b Bucket) int64 {
	if !l.Enabled() {
		return 0
	}
	missing := l.used(b) - (l.burst-l.batch)*token
	if missing <= 0 {
		return 0
	}
	return b.at + ceilDiv(missing, l.perDay)
}

// Wait returns how long after now b allows its n-th further delivery.
func (l Limit) Wait(b Bucket, n uint64, now int64) int64 {
	if !l.Enabled() {
		return 0
	}
	return ceilDiv(max(l.usedAt(b, now)+(int64(n)-l.burst)*token, 0), l.perDay)
}

// Take returns b after n deliveries at now, which must be available. l must be enabled.
func (l Limit) Take(b Bucket, n int, now int64) Bucket {
	return Bucket{at: max(b.at, now), used: l.usedAt(b, now) + int64(n)*token}
}

// Refund returns b as if one delivery had not happened.
func (l Limit) Refund(b Bucket) Bucket { return Bucket{at: b.at, used: max(l.used(b)-token, 0)} }

// used caps b.used, which may stem from a larger burst.
func (l Limit) used(b Bucket) int64 { return min(b.used, l.burst*token) }

// fullAt returns the time from which b is the same as a new bucket.
func (l Limit) fullAt(b Bucket) int64 { return b.at + ceilDiv(l.used(b), l.perDay) }

// usedAt returns the units missing from b at now. In a script, now may be before the last delivery.
func (l Limit) usedAt(b Bucket, now int64) int64 {
	if now >= l.fullAt(b) {
		return 0
	}
	return l.used(b) - max(now-b.at, 0)*l.perDay
}

func ceilDiv(a, b int64) int64 { return (a + b - 1) / b }
