package console

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/raft"
)

type valkeyReply = reply[*advice.Activity]

func counted(node string, gets, sets uint64) valkeyReply {
	activity := advice.Activity{Connections: 1, Calls: map[string]uint64{"get": gets, "set": sets}}
	return valkeyReply{node: raft.NodeStatus{ID: node}, value: &activity}
}

func TestTrafficSumsTheNodes(t *testing.T) {
	second := raft.NodeStatus{ID: "n2"}
	var tr traffic
	now := time.Unix(1_800_000_000, 0)
	for _, step := range []struct {
		name   string
		n1, n2 valkeyReply
		want   string
	}{
		{"the baseline", counted("n1", 900, 0), counted("n2", 900, 0), "0 2 [] []"},
		{"both nodes", counted("n1", 950, 5), counted("n2", 1000, 0), "31 2 [{get 30} {set 1}] []"},
		{"a silent node", counted("n1", 950, 15), valkeyReply{node: second, err: errors.New("silent")}, "2 1 [{set 2}] [n2]"},
		{"its return is no burst", counted("n1", 950, 15), counted("n2", 9000, 0), "0 2 [] []"},
		{"a reset", counted("n1", 10, 0), counted("n2", 9000, 20), "6 2 [{set 4} {get 2}] []"},
		{"no port", counted("n1", 10, 0), valkeyReply{node: second}, "0 1 [] []"},
	} {
		now = now.Add(sampleInterval)
		tr.record(now, []valkeyReply{step.n1, step.n2})
		s := tr.current()
		if got := fmt.Sprint(s.CommandRate, s.Connections, s.Busiest, s.Missing); got != step.want {
			t.Errorf("%s: got %s, want %s", step.name, got, step.want)
		}
	}
	if points := tr.points(); len(points) != 5 || points[0].CommandRate != 31 {
		t.Errorf("the chart has %+v", points)
	}
}

func TestTrafficKeepsOneHour(t *testing.T) {
	var tr traffic
	now := time.Unix(1_800_000_000, 0)
	for i := range uint64(2 * historySpan / sampleInterval) {
		now = now.Add(sampleInterval)
		tr.record(now, []valkeyReply{counted("n1", 5*i, 0)})
	}
	points := tr.points()
	if first := now.Add(sampleInterval - historySpan).UnixMilli(); points[0] != (point{At: first, CommandRate: 1}) {
		t.Errorf("%d points, from %+v", len(points), points[0])
	}
}
