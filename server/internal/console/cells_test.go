package console

import (
	"reflect"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

func TestMergeParts(t *testing.T) {
	got, err := mergeParts(map[int][]byte{
		3: []byte(`{"firstOffset":1,"nextOffset":4,"oldestOffset":2,"consumers":{"a%2F%FF":[{"Name":"x","HTTP":true,"Inflight":1,"LastAt":9}]}}`),
		1: []byte(`{"firstOffset":5,"nextOffset":8,"oldestOffset":7,"consumers":{"a%2F%FF":[{"Name":"x","HTTP":true,"Inflight":2,"LastAt":5},{"Name":"y","HTTP":true}]}}`),
	})
	want := holdings{
		parts:        []part{{1, 1<<44 + 5, 1<<44 + 8, 1<<44 + 7, 0}, {3, 3<<44 + 1, 3<<44 + 4, 3<<44 + 2, 0}},
		consumers:    map[string][]proto.ConsumerStats{"a/\xff": {{Name: "x", HTTP: true, Inflight: 3, LastAt: 9}, {Name: "y", HTTP: true}}},
		oldestOffset: 1<<44 + 7,
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}

// The summed counters of a topic jump when one of its cells goes down or returns. A chart must not show that as traffic.
func TestChartsAcrossCellOutage(t *testing.T) {
	s := newSimulation(1)
	s.tracker.hasCells = func() bool { return true }
	topic, group := &s.topics[0], &s.topics[0].Groups[0]
	sumOver := func(incarnation, counter uint64) {
		topic.Incarnation, topic.Published, group.Incarnation, group.Acknowledged = incarnation, counter, incarnation, counter
		s.run(time.Minute, 10, 10)
	}
	sumOver(1, 1e6)
	sumOver(2, 1e3)
	sumOver(1, 2e6)
	steady := len(s.history.points(seriesKey{}))
	all := s.topics
	s.topics = nil
	s.run(time.Minute, 0, 0)
	s.topics = all
	sumOver(1, 3e6)
	for _, key := range []seriesKey{{}, {Topic: "t0"}, {"t0", "g"}} {
		points := s.history.points(key)
		for i, p := range points {
			if p.PublishRate > 10 || p.AckRate > 10 || (i < steady || i == len(points)-1) && (p.PublishRate != 10 || p.AckRate != 10) {
				t.Errorf("%v, point %d: %+v", key, i, p)
			}
		}
	}
}
