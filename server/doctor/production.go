package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// production holds the facts that only the production checklist needs.
type production struct {
	// server is the URL through which the cluster was reached.
	server string
	tokens []wire.Token
	// backups has each cell's last backup, by Facts.cell.
	backups   map[string]lastBackup
	tokensErr error
}

type lastBackup struct {
	Last *api.BackupRecord `json:"last"`
	err  error
}

// DiagnoseProduction is Diagnose with the production checklist. The items that it cannot check come last.
func DiagnoseProduction(ctx context.Context, c *api.Client, f *Facts) []Finding {
	p := &production{server: c.Server(), backups: map[string]lastBackup{}, tokensErr: errors.New("the cluster has no leader")}
	if f.Cluster.Leader != "" {
		ask, cancel := context.WithTimeout(ctx, 2*scrapeTimeout)
		defer cancel()
		list, err := c.Tokens(ask)
		p.tokens, p.tokensErr = list.Tokens, err
	}
	if len(f.Subscriptions) > 0 {
		f.Subscriptions, f.SubscriptionsErr = c.ListSubscriptions(ctx, true)
	}
	if f.omitsPreviews {
		f.OmitPreviews()
	}
	cells := []CellFacts{{Facts: f, URL: c.Server()}}
	if f.Installation != nil {
		cells = f.Installation.PerCell
	}
	for _, cell := range cells {
		if cell.Facts != nil {
			p.backups[cell.cell] = readLastBackup(ctx, c, cell.URL)
		}
	}
	return p.diagnose(f)
}

func readLastBackup(ctx context.Context, c *api.Client, url string) (b lastBackup) {
	ctx, cancel := context.WithTimeout(ctx, scrapeTimeout)
	defer cancel()
	body, err := c.ReadAt(ctx, url, "/v1/backup/last")
	if err != nil {
		return lastBackup{err: err}
	}
	b.err = json.Unmarshal(body, &b)
	return b
}

// onChecklist reports whether an ordinary warning is an item of the checklist, and so fails.
func onChecklist(f *Finding) bool { return f.Check == "clock" }

func (p *production) diagnose(f *Facts) []Finding {
	findings := slices.DeleteFunc(Diagnose(f), func(x Finding) bool {
		return x.Check == "backup" || x.Check == "clock" && x.Status == OK && !f.knowsAllClocks()
	})
	for i := range findings {
		if f := &findings[i]; f.Status == Warning && onChecklist(f) {
			f.Status = Failure
		}
	}
	var unchecked []Finding
	for _, finding := range runWithCells(f, []check{
		{"backup", p.checkBackup, true},
		{"zones", checkZones, true},
		{"storage", checkStorage, false},
		{"open-files", checkOpenFiles, false},
		{"peer-tls", checkPeerTLS, false},
		{"client-tls", p.checkClientTLS, false},
		{"tokens", p.checkTokens, false},
		{"valkey-users", checkValkeyUsers, false},
		{"push-allow", checkPushAllow, false},
		{"manifests", checkManifests, false},
		{"metrics", checkScrapes, false},
		{"logs", checkAuditLines, false},
	}) {
		if finding.Status == Unchecked {
			unchecked = append(unchecked, finding)
		} else {
			findings = append(findings, finding)
		}
	}
	return f.adaptToImage(slices.Concat(findings, unchecked, operatorItems(f)))
}

func (f *Facts) knowsAllClocks() bool {
	known := 0
	for range f.gauges("tercet_clock_timestamp_seconds") {
		known++
	}
	return known >= len(f.Nodes)
}

// operatorItems returns the items that the cluster cannot check, or not before it has traffic.
func operatorItems(f *Facts) (items []Finding) {
	add := func(check, message, page string) {
		items = append(items, Finding{Check: check, Status: Unchecked, Message: message + " (docs/" + page + ")"})
	}
	add("storage", "give each zone its own failure domain and a persistent SSD that nothing rolls back", "operating.md#diverged-replicas")
	add("sizing", "size memory and disks for your retention and your largest command", "sizing.md")
	add("supervisor", "restart a node that fails /livez or exits, except with code 4, and run NTP", "operating.md#check-health")
	add("clients", "let clients reach every node: by a balancer that checks /readyz, a list of URLs or tercet connect", "deploying.md#reverse-proxy")
	add("drain-grace", "set --drain-grace above the balancer's detection time and below the stop timeout", "deploying.md#reverse-proxy")
	add("repeats", "send idempotency keys with retried publishes, and let handlers tolerate a repeat", "message-life.md")
	add("retention", "choose a retention that outlasts an outage of your consumers", "losses.md")
	if len(f.Subscriptions) > 0 || f.SubscriptionsErr != nil {
		add("signatures", "verify the signature in each push endpoint", "push.md#signatures")
	}
	if slices.ContainsFunc(f.Subscriptions, func(s wire.Subscription) bool { return !s.Retiring && (s.State == nil || s.State.Requests == 0) }) {
		add("push-allow", "a subscription has not pushed yet; if its endpoint is private, list it in --push-allow", "push.md")
	}
	if !f.usesHTTP() {
		add("http", "nothing was published over HTTP since the nodes started; if you use it, run this again afterwards", "production.md")
	}
	if !f.knowsAllClocks() {
		add("clock", "not every node's clock could be read; run this where all nodes are reachable", "operating.md#clocks")
	}
	add("alerts", "scrape each node's /metrics, send the alerts to somebody, and collect the logs", "monitoring.md")
	add("restore", "keep the backups' key elsewhere, and rehearse a restore", "backup.md#rehearse-a-restore")
	add("failover", "kill the leader under your own load, and see your clients go on", "production.md")
	return items
}
