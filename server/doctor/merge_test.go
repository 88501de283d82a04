package doctor

import (
	"slices"
	"testing"
)

func TestMergeNodes(t *testing.T) {
	var findings []Finding
	add := func(f Finding, messages ...string) {
		for _, f.Message = range messages {
			findings = append(findings, f)
		}
	}
	add(Finding{Fix: "password"}, "the port of n1 is open", "the port of n2 is open", "the port of n3 is open")
	add(Finding{Fix: "password", Cell: new(1)}, "the port of n1 is open")
	add(Finding{Fix: "scrub"}, "node n1 has damage", "node n3 has damage")
	add(Finding{Fix: "grow"}, "n1 has 1 GiB free", "n2 has 2 GiB free")
	add(Finding{Fix: "grow", Status: Failure}, "n3 is full")
	add(Finding{Fix: "consume", Topic: "t"}, "topic n1 is stuck", "topic n2 is stuck")
	var got []string
	for _, f := range mergeNodes(facts(t, "", "").Nodes, findings) {
		got = append(got, f.Message)
	}
	want := []string{"the port of each of n1, n2 and n3 is open", "the port of n1 is open", "each of n1 and n3 has damage",
		"n1 has 1 GiB free; n2 has 2 GiB free", "n3 is full", "topic n1 is stuck", "topic n2 is stuck"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
