package doctor

import (
	"io"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

func TestNonMembers(t *testing.T) {
	up := Node{ID: "n1", HTTP: "n1:7300", InSync: true, URL: "http://forwarded"}
	down := Node{ID: "n2", HTTP: "n2:7300", Unreachable: true, Err: io.EOF}
	for name, k := range map[string]struct {
		nodes []Node
		url   string
		err   error
		want  Status
	}{
		"down, beside a single member":  {[]Node{up}, "http://other", io.EOF, Failure},
		"down, beside several":          {[]Node{up, up}, "http://other", io.EOF, Warning},
		"waiting for admission":         {[]Node{up, up}, "http://other", errs.Of(errs.NoLeader), Failure},
		"a member's private address":    {[]Node{up}, "http://n1:7300", io.EOF, OK},
		"perhaps a member that is down": {[]Node{up, down}, "http://other", io.EOF, OK},
	} {
		got := OK
		checkNonMembers(&Facts{Nodes: k.nodes, FailedURLs: map[string]error{k.url: k.err}}, func(s Status, _, _ string) { got = s })
		if got != k.want {
			t.Errorf("%s: %s, want %s", name, got, k.want)
		}
	}
}

func TestNonMemberDuringAReplacement(t *testing.T) {
	cluster := wire.Cluster{IntendedZones: 3, Hint: "the cluster waits for n3 to join"}
	facts := &Facts{Cluster: cluster, Nodes: make([]Node, 2), FailedURLs: map[string]error{"http://n3:7300": io.EOF}}
	var got string
	checkNonMembers(facts, func(_ Status, _, fix string) { got = fix })
	if !strings.Contains(got, "being replaced") || !strings.Contains(got, "--server") || strings.Contains(got, cluster.Hint) {
		t.Errorf("the fix is %q, want one for a replacement and for a wrong URL, without the hint that another check gives", got)
	}
}
