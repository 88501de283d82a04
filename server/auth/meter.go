package auth

import (
	"encoding/json"
	"errors"
	"maps"
	"sync"
	"time"
)

// Limits bound what one token, or one subject of an issuer, may ask of the cluster. Zero is no bound. Meters count them.
type Limits struct {
	// RequestsPerSecond may be exceeded for as long as a burst of Burst requests lasts (default: one second's worth).
	RequestsPerSecond float64 `json:"requestsPerSecond,omitempty" yaml:"requests-per-second"`
	Burst             int     `json:"burst,omitempty" yaml:"burst"`
	// BytesPerSecond bounds what is published. A message may be larger: the next one waits the longer.
	BytesPerSecond int64 `json:"bytesPerSecond,omitempty" yaml:"bytes-per-second"`
	// BytesPerDay is what may be published from one midnight UTC to the next.
	BytesPerDay int64 `json:"bytesPerDay,omitempty" yaml:"bytes-per-day"`
}

// Check refuses what cannot be meant.
func (l Limits) Check() error {
	if l.RequestsPerSecond < 0 || l.Burst < 0 || l.BytesPerSecond < 0 || l.BytesPerDay < 0 ||
		l.RequestsPerSecond != l.RequestsPerSecond || l.Burst > 0 && l.RequestsPerSecond == 0 {
		return errLimits
	}
	return nil
}

// bucket is a token bucket that can be overdrawn: what is taken may exceed what is there, and the debt is paid by
// waiting. So one request may be larger than the burst.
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

// wait returns how long it takes until at least need is there, 0 when it is.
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

// meter counts one principal's use.
type meter struct {
	requests, bytes bucket
	perDay          int64
	day             int64 // of today
	today           int64 // bytes
}

func newMeter(l Limits) *meter {
	m := &meter{perDay: l.BytesPerDay}
	m.requests.rate, m.bytes.rate, m.bytes.burst = l.RequestsPerSecond, float64(l.BytesPerSecond), float64(l.BytesPerSecond)
	if m.requests.burst = float64(l.Burst); l.Burst == 0 {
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
	m.turn(now)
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

// turn begins a new day at midnight UTC.
func (m *meter) turn(now time.Time) {
	if day := now.Unix() / daySeconds; day != m.day {
		m.day, m.today = day, 0
	}
}

// idle reports that a new meter would allow what this one does.
func (m *meter) idle(now time.Time) bool {
	m.turn(now)
	return m.today == 0 && m.requests.wait(now, m.requests.burst) == 0 && m.bytes.wait(now, m.bytes.burst) == 0
}

// Use is what a principal with limits is about to do: a request, or publishing Bytes.
type Use struct {
	// Key tells principals apart.
	Key     string `json:"key"`
	Limits  Limits `json:"limits"`
	Publish bool   `json:"publish,omitempty"`
	Bytes   int64  `json:"bytes,omitempty"`
	// Back takes the bytes off the day's: they were counted and then not published.
	Back bool `json:"back,omitempty"`
}

// Request returns the use that a request is, and false where nothing has to be counted.
func (p *Principal) Request() (u Use, limited bool) {
	if p == nil || p.limits.RequestsPerSecond == 0 {
		return Use{}, false
	}
	return Use{Key: p.key, Limits: p.limits}, true
}

// Publish returns the use that publishing n bytes is, and false where nothing has to be counted.
func (p *Principal) Publish(n int64) (u Use, limited bool) {
	if p == nil || p.limits.BytesPerSecond == 0 && p.limits.BytesPerDay == 0 {
		return Use{}, false
	}
	return Use{Key: p.key, Limits: p.limits, Publish: true, Bytes: n}, true
}

// Verdict says whether a use is within the limits.
type Verdict struct {
	// RetryAfter is positive when it is not, and says when it may be tried again.
	RetryAfter time.Duration `json:"retryAfter"`
	// Quota tells that it is the day's bytes that are used up.
	Quota bool `json:"quota,omitempty"`
}

// metersMax bounds the principals that are counted at a time.
const metersMax = 100_000

// Meters count what principals use. Every node has them, and those of the node that leads count for the cluster. They
// need not know a principal: its limits come with each use, so that a token of one node's configuration counts as well.
// They are forgotten when the node stops. The zero value is ready.
type Meters struct {
	mu   sync.Mutex
	byOf map[meterOf]*meter
}

// meterOf is whose meter it is. With other limits a principal begins anew.
type meterOf struct {
	key    string
	limits Limits
}

// Count judges a use, and counts it if it is allowed.
func (m *Meters) Count(now time.Time, u *Use) Verdict {
	m.mu.Lock()
	defer m.mu.Unlock()
	of := meterOf{u.Key, u.Limits}
	one := m.byOf[of]
	if one == nil {
		if m.byOf == nil {
			m.byOf = make(map[meterOf]*meter)
		}
		if len(m.byOf) >= metersMax {
			maps.DeleteFunc(m.byOf, func(_ meterOf, one *meter) bool { return one.idle(now) })
			if len(m.byOf) > metersMax/2 { // or the next ones would look through all of them again
				clear(m.byOf)
			}
		}
		one = newMeter(u.Limits)
		m.byOf[of] = one
	}
	switch {
	case u.Back:
		one.turn(now)
		one.today = max(0, one.today-u.Bytes)
		return Verdict{}
	case u.Publish:
		return one.publish(now, u.Bytes)
	}
	return one.request(now)
}

// Answer is Count for a use that another node asks about: an encoded Use, answered by an encoded Verdict.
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
