package doctor

import (
	"fmt"
	"maps"
	"strings"
	"testing"
)

func TestCheckWrites(t *testing.T) {
	type figures struct{ write, sync, delay float64 }
	well := figures{write: 0.002, sync: 0.001, delay: 0.0002}
	for name, c := range map[string]struct {
		nodes [3]figures
		out   bool // n3 is not in sync
		want  []string
	}{
		"healthy":           {nodes: [3]figures{well, well, well}},
		"idle":              {},
		"all alike":         {nodes: [3]figures{{0.08, 0.04, 0.03}, {0.12, 0.04, 0.02}, {0.1, 0.05, 0.05}}},
		"few IOPS":          {nodes: [3]figures{well, {0.12, 0.06, 0}, well}, want: []string{"wait for n2", "120ms", "IOPS", "stopping the node helps"}},
		"the leader's disk": {nodes: [3]figures{{0.04, 0.04, 0}, well, well}, want: []string{"wait for n1", "IOPS"}},
		"distant":           {nodes: [3]figures{well, {0.03, 0.001, 0}, well}, want: []string{"wait for n2", "network"}},
		"the leader's CPU":  {nodes: [3]figures{{0.01, 0.01, 0.05}, {0.02, 0.001, 0}, {0.02, 0.001, 0}}, want: []string{"wait for n1", "short of CPU", "stopping"}},
		"already out":       {nodes: [3]figures{well, well, {0.6, 0.3, 0.05}}, out: true},
		"needed":            {nodes: [3]figures{well, {0.12, 0.06, 0}, well}, out: true, want: []string{"wait for n2"}},
	} {
		f := facts(t, "", "")
		for i, figures := range c.nodes {
			text := fmt.Sprintf("# TYPE tercet_wal_recent_fsync_seconds gauge\ntercet_wal_recent_fsync_seconds %g\n"+
				"# TYPE tercet_scheduling_delay_seconds gauge\ntercet_scheduling_delay_seconds %g\n"+
				"# TYPE tercet_zone_write_seconds gauge\n", figures.sync, figures.delay)
			for j, voter := range c.nodes {
				if i == 0 && voter.write > 0 {
					text += fmt.Sprintf("tercet_zone_write_seconds{voter=\"n%d\"} %g\n", j+1, voter.write)
				}
			}
			m, err := ParseMetrics(strings.NewReader(text))
			if err != nil {
				t.Fatal(err)
			}
			maps.Copy(f.Nodes[i].Metrics, m)
			f.Nodes[i].InSync = i < 2 || !c.out
		}
		var got string
		checkWrites(f, func(_ Status, message, fix string) { got += message + ": " + fix })
		for _, want := range c.want {
			if !strings.Contains(got, want) {
				t.Errorf("%s: no %q in %q", name, want, got)
			}
		}
		if c.want == nil && got != "" || c.out && strings.Contains(got, "stopping") {
			t.Errorf("%s: %q", name, got)
		}
	}
}
