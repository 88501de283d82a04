package doctor

import (
	"strings"
	"testing"
)

func TestSharedSettingsThatDiffer(t *testing.T) {
	f := facts(t, "", "")
	for i, allowed := range []string{"10.0.0.0/8", "", "10.0.0.0/8"} {
		f.Nodes[i].Metrics, _ = ParseMetrics(strings.NewReader(`tercet_shared_setting{setting="region",value="iad1"} 1
tercet_shared_setting{setting="push-allow",value="` + allowed + "\"} 1\n"))
	}
	got := ""
	checkSettings(f, func(_ Status, message, _ string) { got += message })
	if want := `the nodes differ in push-allow: "" on n2; "10.0.0.0/8" on n1, n3`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
