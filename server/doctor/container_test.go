package doctor

import (
	"fmt"
	"strings"
	"testing"
)

func passwordlessNode(t *testing.T, inImage int) *Facts {
	metrics, err := ParseMetrics(strings.NewReader(fmt.Sprintf(`# TYPE tercet_valkey_image gauge
tercet_valkey_image %d
# TYPE tercet_port_unauthenticated gauge
tercet_port_unauthenticated{port="valkey",bind="network"} 1
`, inImage)))
	if err != nil {
		t.Fatal(err)
	}
	n := Node{Metrics: metrics, Valkey: "0.0.0.0:6379"}
	return &Facts{Nodes: []Node{n}}
}

func TestPasswordAdviceFitsTheImage(t *testing.T) {
	for inImage, want := range []string{"tercet user set", "--requirepass PASSWORD"} {
		f := passwordlessNode(t, inImage)
		findings := f.adaptToImage(run(f, check{run: checkAuthentication}, check{run: checkValkeyUsers}))
		if len(findings) != 2 || !strings.Contains(findings[0].Fix, want) || !strings.Contains(findings[1].Fix, want) {
			t.Errorf("want %q twice: %+v", want, findings)
		}
	}
}

func TestAdviceNamesVariablesInTheImage(t *testing.T) {
	const kept = ", give a--b or \"a --b\" in --server, or run `tercet cluster recover --data DIR`"
	const fix = "set --tls-cert and --repair=false" + kept
	for inImage, want := range []string{fix, "set TERCET_TLS_CERT and TERCET_REPAIR=false" + kept} {
		if got := passwordlessNode(t, inImage).adaptToImage([]Finding{{Fix: fix}})[0].Fix; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
