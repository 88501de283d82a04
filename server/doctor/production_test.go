package doctor

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const productionMetrics = `tercet_disk_ephemeral 0
process_max_fds 65535
tercet_founding_token_present 0
tercet_insecure 0
tercet_oidc_issuers 0
tercet_publish_total{zones="3"} 9
tercet_topic_metrics_scrape_timestamp_seconds 1799999990
tercet_tls_certificate_expiry_timestamp_seconds 1810000000
tercet_log_lines_dropped_total{kind="audit"} 0
tercet_log_lines_dropped_total{kind="other"} 5
tercet_port_unauthenticated{bind="loopback",port="peer"} 0
tercet_port_unauthenticated{bind="loopback",port="http"} 0
tercet_port_unauthenticated{bind="loopback",port="valkey"} 0
`

// productionFacts describes a cluster that passes the checklist, with one replacement in every node's metrics.
func productionFacts(t *testing.T, from, to string) (*Facts, *production) {
	text := strings.Replace(productionMetrics, from, to, 1)
	for line := range strings.Lines(text) {
		if declaration := "# TYPE " + line[:strings.IndexAny(line, "{ ")] + " gauge\n"; !strings.Contains(text, declaration) {
			text = declaration + text
		}
	}
	m, err := ParseMetrics(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	f := facts(t, "", "")
	for i := range f.Nodes {
		n := &f.Nodes[i]
		n.Metrics, n.Zone, n.Valkey = m, f.Cluster.InSync[i], "valkey:6379"
		f.Cluster.Nodes = append(f.Cluster.Nodes, n.ClusterNode)
	}
	return f, &production{
		tokens:  []wire.Token{{Scopes: []string{"publish", "admin:a*"}}, {Scopes: []string{"publish,receive:admin"}}},
		backups: map[string]lastBackup{"": {Last: &api.BackupRecord{Created: f.Time.Add(-time.Hour), Encrypted: true}}},
	}
}

func TestProductionChecklist(t *testing.T) {
	var f *Facts
	var p *production
	onlyAdmin := func() { p.tokens = p.tokens[:1] }
	subscription := func(s wire.Subscription) func() { return func() { f.Subscriptions = []wire.Subscription{s} } }
	refused := &wire.SubscriptionState{LastError: "a private address not listed in --push-allow"}
	for i, c := range []struct {
		from, to string
		change   func()
		want     string // the start of the only failure or unchecked item
	}{
		{},
		{change: func() { f.Cluster.Nodes = f.Cluster.Nodes[:1] }, want: "fail zones"},
		{change: func() { f.Cluster.Nodes[2].Zone = "b" }, want: "fail zones: losing zone b"},
		{change: func() { f.Cluster.Nodes[2].Role = "nonvoter" }, want: "fail zones"},
		{from: "ephemeral 0", to: "ephemeral 1", want: "fail storage: the data of n1, n2 and n3"},
		{from: "tercet_disk_ephemeral", to: "absent", want: "todo storage"},
		{from: "65535", to: "4096", want: "fail open-files"},
		{from: "tercet_oidc_issuers", to: "tercet_clock_timestamp_seconds", want: "fail clock",
			change: func() { f.Nodes[1].Asked, f.Nodes[1].Responded = f.Time.Add(time.Second), f.Time.Add(time.Second) }},
		{from: `peer"} 0`, to: `peer"} 1`, want: "fail peer-tls: the peer port"},
		{from: "present 0", to: "present 1", want: "fail peer-tls: the founding token"},
		{from: "insecure 0", to: "insecure 1", want: "fail peer-tls: --insecure"},
		{from: "tercet_tls", to: "absent", want: "fail client-tls"},
		{from: "tercet_tls", to: "absent", change: func() { p.server = "https://proxy" }, want: "todo client-tls"},
		{from: `http"} 0`, to: `http"} 1`, want: "fail tokens: the HTTP port"},
		{change: onlyAdmin, want: "fail tokens: no token"},
		{change: func() { p.tokens[1].ExpiresAt = f.Time }, want: "fail tokens: no token"},
		{change: onlyAdmin, from: "} 9", to: "} 0"},
		{change: onlyAdmin, from: "issuers 0", to: "issuers 1", want: "todo tokens"},
		{change: func() { p.tokensErr = errors.New("forbidden") }, want: "todo tokens"},
		{from: `valkey"} 0`, to: `valkey"} 1`, want: "fail valkey-users"},
		{change: subscription(wire.Subscription{}), want: "fail manifests"},
		{change: subscription(wire.Subscription{Source: "shop", State: refused}), want: "fail push-allow"},
		{change: subscription(wire.Subscription{Retiring: true})},
		{from: "1799999990", to: "1799990000", want: "fail metrics"},
		{from: `audit"} 0`, to: `audit"} 2`, want: "fail logs"},
		{change: func() { p.backups = nil }, want: "fail backup: no backup"},
		{change: func() { p.backups[""].Last.Encrypted = false }, want: "fail backup: the last backup is not encrypted"},
		{change: func() { p.backups[""].Last.Created = f.Time.Add(-72 * time.Hour) }, want: "fail backup: the last successful backup is 3 days"},
	} {
		f, p = productionFacts(t, c.from, c.to)
		if c.change != nil {
			c.change()
		}
		var got []string
		findings := p.diagnose(f)
		for _, x := range findings[:len(findings)-len(operatorItems(f))] {
			if x.Status == Failure && x.Fix != "" || x.Status == Unchecked {
				got = append(got, fmt.Sprintf("%s %s: %s", x.Status, x.Check, x.Message))
			}
		}
		if len(got) != min(len(c.want), 1) || !strings.HasPrefix(strings.Join(got, ""), c.want) {
			t.Errorf("case %d: got %q, want %q", i, got, c.want)
		}
	}
}

func TestChecklistSkipsUnusedFeatures(t *testing.T) {
	f, p := productionFacts(t, "", "")
	for i := range f.Nodes {
		f.Nodes[i].Valkey = ""
	}
	for _, x := range p.diagnose(f) {
		switch x.Check {
		case "valkey-users", "push-allow", "manifests", "signatures":
			t.Errorf("%+v", x)
		}
	}
}

func TestChecklistListsWhatItHasNotSeen(t *testing.T) {
	f, p := productionFacts(t, "} 9", "} 0")
	statuses := func(check string) (all []string) {
		for _, x := range p.diagnose(f) {
			if x.Check == check {
				all = append(all, string(x.Status))
			}
		}
		return all
	}
	for _, check := range []string{"clock", "http"} {
		if got := statuses(check); !slices.Equal(got, []string{"todo"}) {
			t.Errorf("%s: %v", check, got)
		}
	}
	f.Subscriptions = []wire.Subscription{{Source: "shop", Park: settings.On}}
	if got := statuses("push-allow"); !slices.Contains(got, "todo") {
		t.Errorf("before the first push: %v", got)
	}
}
