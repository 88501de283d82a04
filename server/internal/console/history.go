package console

import (
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// historySpan is how far back the charts go.
	historySpan = time.Hour
	// readingsPerSpan bounds the chart samples stored for all topics and groups within the hour that charts show, at 40 bytes each.
	readingsPerSpan = 250_000
)

// seriesKey names a topic, or with Group a group. The zero key is the whole cluster.
type seriesKey struct{ Topic, Group string }

type point struct {
	// At is the point's time in Unix milliseconds.
	At            int64   `json:"at"`
	PublishRate   float64 `json:"publishRate"`
	AckRate       float64 `json:"ackRate"`
	Backlog       uint64  `json:"backlog"`
	OldestSeconds float64 `json:"oldestSeconds"`
	// CommandRate is the only value of the Valkey port's series, and no other series has it.
	CommandRate float64 `json:"commandRate,omitempty"`
}

// values are the counters and gauges of one chart series. The counters published and acked never fall, even when a topic or group that
// contributed to them is deleted.
type values struct {
	published, acked, backlog uint64
	oldestAt                  int64
}

// reading is one stored sample of a chart series. Its values hold from time at, in Unix ms, until the next sample.
type reading struct {
	at int64
	values
}

// round is the time of one sample of the chart series. The field at is by this node's clock, and wall by the cluster's clock.
type round struct{ at, wall int64 }

// series is the chart history of one topic or group, or of the cluster. It stores a sample only if it differs from the previous one, so an
// idle topic costs one sample.
type series struct {
	latest   values
	readings []reading
	seen     int64
	// step holds the increase of the counters at the latest sample.
	step struct{ published, acked uint64 }
}

// store records the series' latest values and reports whether they had changed, and so added a reading.
func (s *series) store(at int64) bool {
	expired := 0
	for expired+1 < len(s.readings) && s.readings[expired+1].at <= at-historySpan.Milliseconds() {
		expired++
	}
	s.readings = s.readings[expired:]
	if n := len(s.readings); n > 0 && s.readings[n-1].values == s.latest {
		return false
	}
	s.readings = append(s.readings, reading{at, s.latest})
	return true
}

// history holds the last hour of the cluster and of every topic and group, in memory.
//
// The cluster's series gets a reading per sample. Topics and groups share a budget of readingsPerSpan, so the more of them change, the less
// often they are recorded.
type history struct {
	mu           sync.Mutex
	total        series
	totalRounds  []round
	detail       map[seriesKey]*series
	detailRounds []round
	nextDetail   int64
	// counters are the engine's counters at the previous sample.
	counters map[trendKey]uint64
}

func appendRound(rounds []round, r round) []round {
	first := slices.IndexFunc(rounds, func(old round) bool { return old.at >= r.at-historySpan.Milliseconds() })
	if first < 0 {
		first = len(rounds)
	}
	return append(rounds[first:], r)
}

func (h *history) record(s *snapshot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := round{s.at.UnixMilli(), s.wall}
	if h.detail == nil {
		h.detail = make(map[seriesKey]*series)
	}
	counters := make(map[trendKey]uint64, len(h.counters))
	// With cells, a new incarnation may be the same topic summed over other cells. Its counters are then only a baseline, and the previous
	// increase stands in for the unknown one.
	delta := func(key trendKey, counter, previous uint64) uint64 {
		counters[key] = counter
		before, known := h.counters[key]
		if !known && s.merged {
			return previous
		}
		return counter - min(before, counter)
	}
	var sum figures
	var published, acked uint64
	for i := range s.topics {
		t := &s.topics[i]
		topic := h.seriesOf(seriesKey{Topic: t.name})
		topicPublished, topicAcked := delta(trendKey{topic: t.incarnation}, t.published, topic.step.published), uint64(0)
		for j := range t.groups {
			g := &t.groups[j]
			group := h.seriesOf(seriesKey{t.name, g.name})
			groupAcked := delta(trendKey{t.incarnation, g.incarnation}, g.acked, group.step.acked)
			group.update(now.at, topicPublished, groupAcked, &g.figures)
			topicAcked += groupAcked
		}
		topic.update(now.at, topicPublished, topicAcked, &t.figures)
		published, acked = published+topicPublished, acked+topicAcked
		sum.addGroups(&t.figures)
	}
	h.counters = counters
	h.total.update(now.at, published, acked, &sum)
	h.total.store(now.at)
	h.totalRounds = appendRound(h.totalRounds, now)

	due, stored := now.at >= h.nextDetail, int64(0)
	for key, series := range h.detail {
		if series.seen != now.at {
			// With cells, a missing topic may be in one that is down, so its chart is kept.
			series.step.published, series.step.acked, series.latest.backlog, series.latest.oldestAt = 0, 0, 0, 0
			if !s.merged || now.at-series.seen > historySpan.Milliseconds() {
				delete(h.detail, key)
			} else {
				series.store(now.at)
			}
		} else if due && series.store(now.at) && len(series.readings) > 1 {
			stored++
		}
	}
	if due {
		h.detailRounds = appendRound(h.detailRounds, now)
		h.nextDetail = now.at + stored*historySpan.Milliseconds()/readingsPerSpan
	}
}

func (h *history) seriesOf(key seriesKey) *series {
	s := h.detail[key]
	if s == nil {
		s = new(series)
		h.detail[key] = s
	}
	return s
}

func (s *series) update(at int64, published, acked uint64, f *figures) {
	s.latest = values{s.latest.published + published, s.latest.acked + acked, f.backlog(), f.oldestAt}
	s.seen, s.step.published, s.step.acked = at, published, acked
}

// points returns the chart points of the sum of the given series, oldest first.
func (h *history) points(keys ...seriesKey) []point {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(keys) == 1 && keys[0] == (seriesKey{}) {
		return pointsOf(h.totalRounds, []*series{&h.total})
	}
	var list []*series
	for _, key := range keys {
		if s := h.detail[key]; s != nil {
			list = append(list, s)
		}
	}
	rounds := h.detailRounds
	if n := len(h.totalRounds); n > 0 && len(rounds) > 0 && h.totalRounds[n-1].at > rounds[len(rounds)-1].at {
		// Add the newest sample time, so that the chart also shows the latest values of topics and groups, which are not stored yet.
		rounds = append(slices.Clip(rounds), h.totalRounds[n-1])
	}
	return pointsOf(rounds, list)
}

// pointsOf returns chart points that sum the given series at each sample time in rounds. The first sample time yields no point and is only
// the baseline for rates. The last one uses each series' latest values.
func pointsOf(rounds []round, list []*series) []point {
	if len(rounds) < 2 {
		return nil
	}
	sums := make([]values, len(rounds))
	for _, s := range list {
		var v values
		next := 0
		for i, r := range rounds {
			for ; next < len(s.readings) && s.readings[next].at <= r.at; next++ {
				v = s.readings[next].values
			}
			if i == len(rounds)-1 {
				v = s.latest
			}
			sum := &sums[i]
			sum.published, sum.acked, sum.backlog = sum.published+v.published, sum.acked+v.acked, sum.backlog+v.backlog
			if v.oldestAt != 0 && (sum.oldestAt == 0 || v.oldestAt < sum.oldestAt) {
				sum.oldestAt = v.oldestAt
			}
		}
	}
	points := make([]point, 0, len(rounds)-1)
	for i := 1; i < len(rounds); i++ {
		seconds := float64(max(rounds[i].at-rounds[i-1].at, 1)) / 1000
		rate := func(now, before uint64) float64 { return math.Round(float64(now-before)/seconds*100) / 100 }
		points = append(points, point{
			At: rounds[i].at, PublishRate: rate(sums[i].published, sums[i-1].published), AckRate: rate(sums[i].acked, sums[i-1].acked),
			Backlog: sums[i].backlog, OldestSeconds: ageSeconds(sums[i].oldestAt, rounds[i].wall),
		})
	}
	return points
}
