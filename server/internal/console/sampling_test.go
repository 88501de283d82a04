package console

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
)

// simulation feeds a tracker and a history with counters, on a clock of its own.
type simulation struct {
	tracker tracker
	history history
	now     time.Time
	topics  []proto.TopicStats
}

func newSimulation(topics int) *simulation {
	s := &simulation{now: time.Unix(1_800_000_000, 0)}
	for i := range uint64(topics) {
		s.topics = append(s.topics, proto.TopicStats{Name: fmt.Sprint("t", i), Incarnation: i + 1, Groups: []proto.GroupInfo{{Name: "g", Incarnation: i + 1}}})
	}
	return s
}

// run samples for a while, with publish and ack messages a second on every topic, and returns the last snapshot.
func (s *simulation) run(d time.Duration, publish, ack uint64) (last *snapshot) {
	seconds := uint64(sampleInterval.Seconds())
	for range d / sampleInterval {
		s.now = s.now.Add(sampleInterval)
		for i := range s.topics {
			t, g := &s.topics[i], &s.topics[i].Groups[0]
			t.Published += publish * seconds
			g.Ready += publish * seconds
			acked := min(ack*seconds, g.Ready)
			g.Ready, g.Delivered, g.Acknowledged = g.Ready-acked, g.Delivered+acked, g.Acknowledged+acked
		}
		last = s.tracker.snapshotOf(s.topics, s.now, s.now.UnixMilli(), true)
		s.history.record(last)
	}
	return last
}

func TestGroupStates(t *testing.T) {
	s := newSimulation(1)
	for _, step := range []struct {
		d            time.Duration
		publish, ack uint64
		state        string
		drain        float64 // negative for none
	}{
		{30 * time.Second, 0, 0, stateEmpty, 0},
		{30 * time.Second, 10, 10, stateKeepingUp, 0},
		{30 * time.Second, 110, 10, stateGrowing, -1},
		{30 * time.Second, 0, 0, stateSteady, -1},
		{30 * time.Second, 0, 0, stateStalled, -1},
		{30 * time.Second, 10, 30, stateDraining, (3000 - 600) / 20},
	} {
		topic := s.run(step.d, step.publish, step.ack).topics[0]
		drain := -1.0
		if topic.SecondsToDrain != nil {
			drain = *topic.SecondsToDrain
		}
		if topic.State != step.state || drain != step.drain || topic.PublishRate != float64(step.publish) || topic.AckRate != float64(step.ack) {
			t.Errorf("%+v: got %+v, drain %v", step, topic.figures, drain)
		}
	}
	s.topics[0].Groups[0].Settings.Paused = true
	if got := s.run(2*time.Minute, 0, 0).topics[0].State; got != statePaused {
		t.Errorf("a paused group is %s", got)
	}
	s.topics[0].Groups[0].Settings.Paused = false
	if got := s.run(sampleInterval, 0, 0).topics[0].State; got != stateSteady {
		t.Errorf("a group that was just resumed is %s", got)
	}
	s.topics[0].Groups[0].RateLimited = true
	if got := s.run(2*time.Minute, 0, 0).topics[0].State; got != stateLimited {
		t.Errorf("a group that waits for its rate is %s", got)
	}
}

func TestHistoryKeepsOneHour(t *testing.T) {
	s := newSimulation(2)
	s.run(90*time.Minute, 7, 5)
	for key, topics := range map[seriesKey]float64{{}: 2, {Topic: "t0"}: 1, {"t1", "g"}: 1} {
		points := s.history.points(key)
		if len(points) != int(historySpan/sampleInterval) {
			t.Fatalf("%v has %d points", key, len(points))
		}
		for _, p := range points {
			if p.PublishRate != 7*topics || p.AckRate != 5*topics {
				t.Fatalf("%v: %+v", key, p)
			}
		}
		if got, want := points[len(points)-1].Backlog, uint64(topics)*2*90*60; got != want {
			t.Errorf("%v: backlog %d, want %d", key, got, want)
		}
	}
}

func TestDeletedTopicLeavesRatesIntact(t *testing.T) {
	s := newSimulation(2)
	s.run(time.Minute, 7, 7)
	s.topics = s.topics[:1]
	s.run(sampleInterval, 7, 7)
	points := s.history.points(seriesKey{})
	if p := points[len(points)-1]; p.PublishRate != 7 || p.AckRate != 7 {
		t.Errorf("after the deletion: %+v", p)
	}
	if len(s.history.detail) != 2 || len(s.tracker.trends) != 2 {
		t.Errorf("%d series and %d trends are left of one topic and one group", len(s.history.detail), len(s.tracker.trends))
	}
}

func TestHistoryIsBounded(t *testing.T) {
	const topics = 600
	s := newSimulation(topics)
	s.run(70*time.Minute, 3, 1)
	readings := 0
	for _, series := range s.history.detail {
		readings += len(series.readings)
	}
	if limit := readingsPerSpan + 2*2*topics; readings > limit {
		t.Errorf("%d readings, want at most %d", readings, limit)
	}
	points := s.history.points(seriesKey{Topic: "t9"})
	first, last := points[0], points[len(points)-1]
	if last.At != s.now.UnixMilli() || last.At-first.At < (58*time.Minute).Milliseconds() || first.PublishRate != 3 || last.PublishRate != 3 {
		t.Errorf("the series goes from %+v to %+v", first, last)
	}
}

func TestChartsNeedNoInlineStyle(t *testing.T) {
	for _, value := range []float64{0, 0.4, 59, 1e4, 3e12} {
		h := historyResponse{From: 1_800_000_000_000, To: 1_800_003_600_000}
		h.Points = []point{{At: h.From}, {At: h.To, PublishRate: value, Backlog: uint64(value), OldestSeconds: value}}
		for _, spec := range chartSpecs {
			c, err := spec.render(&h, 300, time.UTC)
			if err != nil || strings.Contains(c.SVG, "style") || !strings.Contains(c.SVG, spec.lines[0].class+" stroke") || !strings.Contains(c.SVG, ">08:30<") || c.Right-c.Left < 200 {
				t.Errorf("%s at %v: %v, %+v", spec.name, value, err, c)
			}
		}
	}
}

func TestFsyncLatency(t *testing.T) {
	stats := func(fast, slow uint64) raft.DiskStats {
		return raft.DiskStats{Syncs: fast + slow, SyncSeconds: float64(fast)/1024 + float64(slow)/8,
			SyncBuckets: []raft.SyncBucket{{Seconds: 0.001, Count: fast}, {Seconds: 0.2, Count: fast + slow}}}
	}
	var o observer
	o.noteDisk(stats(0, 500))
	if got := o.latency(stats(100, 500)); got != (fsyncLatency{100, 1.0 / 1024, 0.001}) {
		t.Errorf("slow fsyncs before the window count: %+v", got)
	}
	if got := o.latency(stats(98, 502)); got.P99Seconds != 0.2 {
		t.Errorf("2 %% slow fsyncs: %+v", got)
	}
}
