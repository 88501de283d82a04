package pause

import (
	"context"
	"crypto/sha256"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	// A point rests for restFactor times its last pause on average. A hot point therefore costs a bounded share of the
	// time, and a rare one pauses nearly always.
	restFactor = 40
	// burstMax ends a burst whose event waits for a paused goroutine.
	burstMax = 600 * time.Millisecond
	// resumeMax is the time over which the points resume after a burst.
	resumeMax = 5 * time.Millisecond
)

// boundsMs are equally likely upper bounds of a pause. The last outlasts an election, but not the leader's watchdog.
var boundsMs = []int64{1, 1, 1, 1, 1, 1, 5, 5, 5, 5, 30, 30, 30, 200, 200, 2000}

// A schedule decides the pauses of one process. Its seed enables a third of the points, and each burst holds a third:
// if all paused, none would be overtaken.
type schedule struct {
	seed string

	mu     sync.Mutex
	points map[string]*point
	// burst is the context of the latest burst, or nil. cancel ends it.
	burst  context.Context
	cancel context.CancelFunc
}

type point struct {
	rng     *rand.Rand
	enabled bool
	rested  time.Time
	// met is the last burst that has decided whether to hold this point.
	met context.Context
}

func (s *schedule) inBurstLocked() bool { return s.burst != nil && s.burst.Err() == nil }

func (s *schedule) beginBurst() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.inBurstLocked() {
		s.burst, s.cancel = context.WithTimeout(context.Background(), burstMax)
	}
}

func (s *schedule) endBurst() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inBurstLocked() {
		s.cancel()
	}
}

func (s *schedule) point(name string) {
	d, after := s.next(name, time.Now())
	if after != nil {
		<-after
	}
	time.Sleep(d)
}

// next returns how long to pause at a point, and a channel to wait for first, or nil.
func (s *schedule) next(name string, now time.Time) (d time.Duration, after <-chan struct{}) {
	if s.seed == "" {
		return 0, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch p := s.pointLocked(name); {
	case s.inBurstLocked() && p.met != s.burst:
		p.met = s.burst
		if p.rng.IntN(3) == 0 {
			return p.upTo(resumeMax), s.burst.Done()
		}
	case p.enabled && now.After(p.rested):
		d = p.upTo(time.Duration(boundsMs[p.rng.IntN(len(boundsMs))]) * time.Millisecond)
		p.rested = now.Add(d + p.upTo(2*restFactor*d))
	}
	return d, nil
}

func (s *schedule) pointLocked(name string) *point {
	if s.points == nil {
		s.points = map[string]*point{}
	}
	if s.points[name] == nil {
		rng := rand.New(rand.NewChaCha8(sha256.Sum256([]byte(s.seed + "/" + name))))
		s.points[name] = &point{rng: rng, enabled: rng.IntN(3) == 0}
	}
	return s.points[name]
}

func (p *point) upTo(d time.Duration) time.Duration { return time.Duration(1 + p.rng.Int64N(int64(d))) }
