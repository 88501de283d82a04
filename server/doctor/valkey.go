package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"tercet.dev/tercet/compat/advice"
)

// diagnoseValkey reports what the clients of the Valkey port have missed or risk. It has no finding if that is nothing.
func diagnoseValkey(f *Facts) (findings []Finding) {
	warn := func(status Status, message, fix string) {
		findings = append(findings, Finding{Check: "valkey", Status: status, Message: message, Fix: fix})
	}
	checkRefusals(f, warn)
	checkOneNode(f, warn)
	return findings
}

// checkRefusals reports the commands that share a remedy together.
func checkRefusals(f *Facts, report report) {
	calls := map[string]float64{}
	for _, n := range f.Nodes {
		for _, s := range n.Metrics.series(advice.RefusedMetric) {
			calls[labelOf(s, "command")] += s.GetGauge().GetValue()
		}
	}
	byRemedy := map[string][]string{}
	for _, command := range slices.Sorted(maps.Keys(calls)) {
		remedy := advice.Remedy(command)
		byRemedy[remedy] = append(byRemedy[remedy], fmt.Sprintf("%s (calls: %.0f)", advice.Title(command), calls[command]))
	}
	for _, remedy := range slices.Sorted(maps.Keys(byRemedy)) {
		report(Warning, "refused within the last day, which clients may not report: "+strings.Join(byRemedy[remedy], ", "), remedy)
	}
}
