package console

import (
	"context"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/doctor/finding"
)

// withStalled adds to the checks a warning for each stalled group. They report a group only once its messages are old.
func (t *tracker) withStalled(diagnose func(context.Context) ([]finding.Finding, error)) func(context.Context) ([]finding.Finding, error) {
	return func(ctx context.Context) ([]finding.Finding, error) {
		findings, err := diagnose(ctx)
		if err != nil {
			return nil, err
		}
		if s, err := t.current(); err == nil { // the checks name a node that cannot be read
			findings = addStalled(findings, s)
		}
		return findings, nil
	}
}

func addStalled(findings []finding.Finding, s *snapshot) []finding.Finding {
	reported := map[[2]string]bool{}
	for _, f := range findings {
		if f.Check == "groups" {
			reported[[2]string{f.Topic, f.Group}] = true
		}
	}
	var stalled []entry
	for i := range s.topics {
		for t, j := &s.topics[i], 0; j < len(t.groups); j++ {
			if g := &t.groups[j]; g.State == stateStalled && !reported[[2]string{t.name, g.name}] {
				stalled = append(stalled, entry{t, g})
			}
		}
	}
	if len(stalled) == 0 {
		return findings
	}
	slices.SortFunc(stalled, entry.compareName)
	findings = slices.DeleteFunc(findings, func(f finding.Finding) bool { return f.Check == "groups" && f.Status == finding.OK })
	for _, e := range stalled {
		fix := "check that its consumers are running"
		if e.group.Inflight > 0 {
			fix = "find what its handlers wait for"
		}
		findings = append(findings, finding.Finding{Check: "groups", Status: finding.Warning, Topic: e.topic.name, Group: e.group.name, Fix: fix,
			Message: fmt.Sprintf("group %q of topic %q is stalled: it has taken none of its messages for a minute", routefile.Label(e.group.name), e.topic.name)})
	}
	return findings
}
