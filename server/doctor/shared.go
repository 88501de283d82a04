package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// SharedSettings returns the values of the node's settings that must be the same on all nodes.
func (m Metrics) SharedSettings() map[string]string {
	values := map[string]string{}
	for _, s := range m.series("tercet_shared_setting") {
		values[labelOf(s, "setting")] = labelOf(s, "value")
	}
	return values
}

func checkSharedSettings(f *Facts, report report) {
	nodes := map[string]map[string][]string{} // by setting and value
	for _, n := range f.Nodes {
		for name, value := range n.Metrics.SharedSettings() {
			if nodes[name] == nil {
				nodes[name] = map[string][]string{}
			}
			nodes[name][value] = append(nodes[name][value], n.ID)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		var variants []string
		for _, value := range slices.Sorted(maps.Keys(nodes[name])) {
			variants = append(variants, fmt.Sprintf("%q on %s", value, strings.Join(nodes[name][value], ", ")))
		}
		if len(variants) > 1 {
			report(Warning, fmt.Sprintf("the nodes differ in %s: %s", name, strings.Join(variants, "; ")),
				"give all nodes the same value, and restart one at a time")
		}
	}
}
