package sentinel

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/raft"
)

func status(leader string, health raft.Health, unreachable ...string) raft.Status {
	st := raft.Status{ID: "n2", Leader: leader, Health: health}
	for _, id := range []string{"n1", "n2", "n3"} {
		st.Nodes = append(st.Nodes, raft.NodeStatus{ID: id, Valkey: id + ":6379", Unreachable: slices.Contains(unreachable, id)})
	}
	return st
}

func TestMaster(t *testing.T) {
	for _, x := range []struct {
		st       raft.Status
		forwards bool
		want     string
	}{
		{status("n1", raft.Healthy), true, "n1"},
		{status("n1", raft.Healthy), false, "n1"},
		{status("n1", raft.Electing, "n1"), true, "n2"},
		{status("", raft.Electing), true, "n2"},
		{status("", raft.Electing), false, ""},
		{status("", raft.NoQuorum, "n1", "n3"), true, ""},
	} {
		topology := Topology{Status: x.st, Forwards: x.forwards}
		for _, n := range x.st.Nodes {
			topology.Nodes = append(topology.Nodes, Node{NodeStatus: n})
		}
		got := ""
		if m := topology.master(); m != nil {
			got = m.ID
		}
		if got != x.want {
			t.Errorf("%+v: the master is %q", x, got)
		}
	}
}

func TestEvents(t *testing.T) {
	var st raft.Status
	var events string
	s := &Sentinel{
		Configured: []string{"mymaster"},
		Status:     func() raft.Status { return st },
		Publish: func(e *Event, names []string, _ string) {
			events += e.Channel + " " + e.node.ID + ","
			if e.Channel == switchChannel {
				events += fmt.Sprint(names, e.master.ID, ",")
			}
		},
		Disconnect: func() { events += "disconnect" },
		Dismiss:    func() { events += "dismiss" },
	}
	var f follower
	now, isolated := time.Now(), status("", raft.NoQuorum, "n1", "n3")
	for i, x := range []struct {
		st        raft.Status
		use, want string
	}{
		{st: status("n1", raft.Healthy)},
		{st: isolated, want: "+sdown n1,+odown n1,"},
		{st: isolated}, // nobody uses Sentinel
		{st: status("n1", raft.Healthy), use: "jobs", want: "-sdown n1,-odown n1,"},
		{st: status("n1", raft.Electing, "n1"), use: "mymaster", want: "+sdown n1,+odown n1,"},
		{st: status("n3", raft.Degraded, "n1"), want: "+switch-master n1,[jobs mymaster]n3,+slave n1,+slave n2,+sdown n1,"},
		{st: status("n3", raft.Healthy), want: "-sdown n1,"},
		{st: isolated, want: "+sdown n3,+odown n3,+sdown n1,"},
		{st: isolated, want: "disconnect"},
		{st: isolated, want: "dismiss"},
		{st: isolated, want: "dismiss"},
		{st: status("n2", raft.Healthy), want: "+switch-master n3,[jobs mymaster]n2,+slave n1,+slave n3,-sdown n1,"},
	} {
		st, events, now = x.st, "", now.Add(isolatedAfter)
		if x.use != "" {
			s.Use(x.use)
		}
		if polls := s.step(&f, now) == pollEvery; events != x.want || polls != (leader(&st) == nil) {
			t.Errorf("step %d: events %q, want %q; polls: %v", i, events, x.want, polls)
		}
	}
}

func TestSwitchAfterACrashWaitsForReconnects(t *testing.T) {
	st, crash := status("n1", raft.Healthy), time.Now()
	now, switches := crash, []time.Duration{}
	s := &Sentinel{Status: func() raft.Status { return st }, Publish: func(e *Event, _ []string, _ string) {
		if e.Channel == switchChannel && e.node.ID == "n1" && e.master.ID == "n3" {
			switches = append(switches, now.Sub(crash))
		}
	}}
	var f follower
	s.step(&f, now)
	st = status("n3", raft.Degraded, "n1")
	st.Nodes[0].PortClosed = true
	for now.Sub(crash) < time.Minute {
		now = now.Add(s.step(&f, now))
	}
	if !slices.Equal(switches, []time.Duration{crashGrace}) {
		t.Errorf("+switch-master after %v, want once after %v", switches, crashGrace)
	}
}

func TestNamesAreBounded(t *testing.T) {
	var s Sentinel
	for i := range 2 * namesMax {
		s.Use("jobs")
		s.Use(fmt.Sprint(i))
	}
	if names := s.usedNames(); len(names) != namesMax || !slices.Contains(names, "jobs") {
		t.Errorf("%d names: %v", len(names), names)
	}
}

func TestNameWithSpacesGetsNoEvents(t *testing.T) {
	s := new(Sentinel)
	s.Use("mymaster old 1 new 2")
	if len(s.usedNames()) > 0 {
		t.Error(s.usedNames())
	}
}
