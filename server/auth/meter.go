package auth

import (
	"encoding/json"
	"errors"
	"maps"
	"math"
	"sync"
	"time"
)

// Limits are the rate limits and quota of one token or OIDC subject, enforced by Meters. Zero means unlimited.
type Limits struct {
	// RequestsPerSecond is the sustained request rate, and Burst the size of its token bucket (default: one second's worth).
	RequestsPerSecond float64 `json:"requestsPerSecond,omitempty" yaml:"requests-per-second"`
	Burst             int     `json:"burst,omitempty" yaml:"burst"`
	// BytesPerSecond limits the publish rate. A larger message is accepted, and delays the next one.
	BytesPerSecond int64 `json:"bytesPerSecond,omitempty" yaml:"bytes-per-second"`
	// BytesPerDay limits the bytes published per UTC day.
	BytesPerDay int64 `json:"bytesPerDay,omitempty" yaml:"bytes-per-day"`
}

// Check rejects negative limits, and a Burst without RequestsPerSecond.
func (l Limits) Check() error {
	if l.RequestsPerSecond < 0 || l.Burst < 0 || l.BytesPerSecond < 0 || l.BytesPerDay < 0 ||
		math.IsNaN(l.RequestsPerSecond) || l.Burst > 0 && l.RequestsPerSecond == 0 {
		return errLimits
	}
	return nil
}

// bucket is a token bucket whose level can go negative, so that one request may be larger than the burst. Later requests wait until it has
// refilled.
type bucket struct {
	rate, burst, level float64
	last               time.Time
}

func (b *bucket) refill(now time.Time) {
	if b.last.IsZero() {
		b.level = b.burst
	} else if d := now.Sub(b.last); d > 0 {
		b.level = min(b.burst, b.level+d.Seconds()*b.rate)
	}
	b.last = now
}

// wait returns the time until the bucket holds need tokens, or 0 if it does now.
func (b *bucket) wait(now time.Time, need float64) time.Duration {
	if b.rate == 0 {
		return 0
	}
	b.refill(now)
	if b.level >= need {
		return 0
	}
	return max(time.Duration((need-b.level)/b.rate*float64(time.Second)), time.Nanosecond)
}

// meter tracks one authenticated client's usage against its rate limits and daily quota.
type meter struct {
	requests, bytes bucket
	perDay          int64
	day             int64 // current UTC day, in days since the Unix epoch
	today           int64 // bytes published on the current UTC day
}

func newMeter(l Limits) *meter {
	m := &meter{perDay: l.BytesPerDay}
	m.requests.rate, m.bytes.rate, m.bytes.burst = l.RequestsPerSecond, float64(l.BytesPerSecond), float64(l.BytesPerSecond)
	m.requests.burst = float64(l.Burst)
	if l.Burst == 0 {
		m.requests.burst = max(1, l.RequestsPerSecond)
	}
	return m
}

func (m *meter) request(now time.Time) Verdict {
	wait := m.requests.wait(now, 1)
	if wait == 0 {
		m.requests.level--
	}
	return Verdict{RetryAfter: wait}
}

func (m *meter) publish(now time.Time, n int64) Verdict {
	m.rollDay(now)
	if m.perDay > 0 && m.today+n > m.perDay {
		return Verdict{RetryAfter: time.Unix((m.day+1)*daySeconds, 0).Sub(now), Quota: true}
	}
	if wait := m.bytes.wait(now, 1); wait > 0 {
		return Verdict{RetryAfter: wait}
	}
	m.bytes.level -= float64(n)
	m.today += n
	return Verdict{}
}

const daySeconds = 24 * 60 * 60

// rollDay resets the daily count after midnight UTC.
func (m *meter) rollDay(now time.Time) {
	if day := now.Unix() / daySeconds; day != m.day {
		m.day, m.today = day, 0
	}
}

// idle reports whether the meter is equivalent to a new one, and so can be discarded.
func (m *meter) idle(now time.Time) bool {
	m.rollDay(now)
	return m.today == 0 && m.requests.wait(now, m.requests.burst) == 0 && m.bytes.wait(now, m.bytes.burst) == 0
}

// Use is one action to count against a principal's limits: a request, or a publish of Bytes.
type Use struct {
	// Key identifies the principal.
	Key     string `json:"key"`
	Limits  Limits `json:"limits"`
	Publish bool   `json:"publish,omitempty"`
	Bytes   int64  `json:"bytes,omitempty"`
	// Back marks a refund: Bytes are returned to the daily quota, because the publish that they were counted for has failed.
	Back bool `json:"back,omitempty"`
}

// Request returns the Use for one request. limited is false if the principal has no request limit.
func (p *Principal) Request() (u Use, limited bool) {
	if p == nil || p.limits.RequestsPerSecond == 0 {
		return Use{}, false
	}
	return Use{Key: p.key, Limits: p.limits}, true
}

// Publish returns the Use for publishing n bytes. limited is false if the principal has no byte limit.
func (p *Principal) Publish(n int64) (u Use, limited bool) {
	if p == nil || p.limits.BytesPerSecond == 0 && p.limits.BytesPerDay == 0 {
		return Use{}, false
	}
	return Use{Key: p.key, Limits: p.limits, Publish: true, Bytes: n}, true
}

// Verdict says whether a use is within the limits.
type Verdict struct {
	// RetryAfter is how long to wait if a limit is exceeded, and 0 if the use is allowed.
	RetryAfter time.Duration `json:"retryAfter"`
	// Quota is set if the exceeded limit is the daily quota.
	Quota bool `json:"quota,omitempty"`
}

// metersMax limits how many principals are tracked at once.
const metersMax = 100_000

// Meters enforce principals' limits, in memory. Every node has them, and the leader's instance counts for the whole cluster. Each Use
// carries its own limits, so the leader can also meter a token that only another node has configured. The zero value is ready to use.
type Meters struct {
	mu    sync.Mutex
	byKey map[meterKey]*meter
}

// meterKey is a meter's key. It includes the limits, so changing them resets the meter.
type meterKey struct {
	key    string
	limits Limits
}

// Count checks a use against its limits, and records it if it is allowed.
func (m *Meters) Count(now time.Time, u *Use) Verdict {
	m.mu.Lock()
	defer m.mu.Unlock()
	of := meterKey{u.Key, u.Limits}
	one := m.byKey[of]
	if one == nil {
		if m.byKey == nil {
			m.byKey = make(map[meterKey]*meter)
		}
		if len(m.byKey) >= metersMax {
			maps.DeleteFunc(m.byKey, func(_ meterKey, one *meter) bool { return one.idle(now) })
			// If dropping the idle meters freed too little, drop them all, so that the next calls need not scan the map again.
			if len(m.byKey) > metersMax/2 {
				clear(m.byKey)
			}
		}
		one = newMeter(u.Limits)
		m.byKey[of] = one
	}
	switch {
	case u.Back:
		one.rollDay(now)
		one.today = max(0, one.today-u.Bytes)
		return Verdict{}
	case u.Publish:
		return one.publish(now, u.Bytes)
	}
	return one.request(now)
}

// Answer checks and records a token's usage for another node, as Count does. It takes a JSON Use and returns a JSON Verdict.
func (m *Meters) Answer(question []byte) ([]byte, error) {
	var u Use
	if err := json.Unmarshal(question, &u); err != nil {
		return nil, err
	}
	if u.Bytes < 0 || u.Limits.Check() != nil {
		return nil, errors.New("invalid token usage report")
	}
	return json.Marshal(m.Count(time.Now(), &u))
}
