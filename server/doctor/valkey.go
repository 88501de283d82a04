package doctor

import (
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/internal/input/shell"
)

// diagnoseValkey reports what the clients of the Valkey port have missed. It has no finding if that is nothing.
func diagnoseValkey(f *Facts) (findings []Finding) {
	warn := func(status Status, message, fix string) {
		findings = append(findings, Finding{Check: "valkey", Status: status, Message: message, Fix: fix})
	}
	checkUnheldQueues(f, warn)
	checkRefusals(f, warn)
	return findings
}

func checkUnheldQueues(f *Facts, report report) {
	var (
		frameworks, missing, patterns []string
		node                          *Node
	)
	for i, n := range f.Nodes {
		for _, s := range n.Metrics.series(advice.UnheldMetric) {
			frameworks, missing = append(frameworks, labelOf(s, "framework")), append(missing, labelOf(s, "pattern"))
		}
		// A node that is cut off may not know the present patterns.
		present, err := strconv.Unquote(n.Metrics.label(advice.HeldMetric, "patterns"))
		if err == nil && !n.Unreachable {
			node, patterns = &f.Nodes[i], strings.Fields(present)
		}
	}
	if node == nil {
		return
	}
	slices.Sort(frameworks)
	slices.Sort(missing)
	for _, pattern := range missing {
		if !slices.Contains(patterns, pattern) {
			patterns = append(patterns, pattern)
		}
	}
	command := shell.Line(append(valkeyCLI(node), "CONFIG", "SET", "at-least-once-pops", strings.Join(patterns, " "))...)
	report(Warning, fmt.Sprintf("workers of %s pop queues that at-least-once-pops does not cover, so a node that fails can lose jobs",
		strings.Join(slices.Compact(frameworks), " and ")), "run `"+command+"`, with your login and --cacert if the port needs them")
}

// valkeyCLI returns the command that connects to a node's Valkey port.
func valkeyCLI(n *Node) []string {
	words := []string{"valkey-cli"}
	base, err := url.Parse(n.URL)
	if err != nil {
		return words
	}
	if host, port, err := net.SplitHostPort(n.Valkey); err == nil {
		if host == "" || net.ParseIP(host).IsUnspecified() {
			host = base.Hostname()
		}
		words = append(words, "-h", host, "-p", port)
	}
	if base.Scheme == "https" {
		words = append(words, "--tls")
	}
	return words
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
