package doctor

import (
	"fmt"
	"strings"
	"testing"
)

func TestClientsOfOneNode(t *testing.T) {
	for name, c := range map[string]struct {
		connections []int
		command     string
		warns       bool
	}{
		"one URL":       {[]int{0, 20, 0}, "get", true},
		"a few":         {[]int{0, 19, 0}, "get", false},
		"a connector":   {[]int{1, 50, 1}, "get", false},
		"Sentinel":      {[]int{0, 50, 0}, "sentinel|masters", false},
		"cluster mode":  {[]int{0, 50, 0}, "cluster|slots", false},
		"a single node": {[]int{50}, "get", false},
	} {
		var f Facts
		for i, open := range c.connections {
			m, err := ParseMetrics(strings.NewReader(fmt.Sprintf(`# TYPE tercet_compat_connections gauge
tercet_compat_connections %d
tercet_compat_commands_total{command=%q} 1
`, open, c.command)))
			if err != nil {
				t.Fatal(err)
			}
			f.Nodes = append(f.Nodes, Node{ID: fmt.Sprint("n", i+1), Metrics: m})
		}
		if found := diagnoseValkey(&f); (len(found) == 1 && strings.Contains(found[0].Message, "are to n2")) != c.warns {
			t.Errorf("%s: %v", name, found)
		}
	}
}
