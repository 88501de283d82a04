package doctor

import (
	"fmt"
	"time"
)

const (
	zonesMin     = 3
	openFilesMin = 65536
	scrapeAgeMax = 10 * time.Minute
)

// require fails the nodes whose metric is bad, and lists those that lack it. problem has a %s for their IDs.
func (f *Facts) require(report report, s selector, bad func(float64) bool, problem, fix string) {
	var failed, unknown []string
	for _, n := range f.Nodes {
		switch value, known := s.of(n.Metrics); {
		case !known:
			unknown = append(unknown, n.ID)
		case bad(value):
			failed = append(failed, n.ID)
		}
	}
	if failed != nil {
		report(Failure, fmt.Sprintf(problem, enumerate(failed)), fix)
	}
	if unknown != nil {
		report(Unchecked, "not checked whether "+fmt.Sprintf(problem, enumerate(unknown))+": the metric "+s.name+" is unavailable", "")
	}
}

func positive(value float64) bool { return value > 0 }

// A selector is a gauge or counter, and optionally one value of one of its labels.
type selector struct{ name, label, value string }

// of returns the sum of the selected series.
func (s selector) of(m Metrics) (sum float64, found bool) {
	for _, series := range m.series(s.name) {
		if labelOf(series, s.label) == s.value {
			sum, found = sum+series.GetGauge().GetValue()+series.GetCounter().GetValue(), true
		}
	}
	return sum, found
}

// highest returns a metric's highest value among the nodes, and whether all of them have it.
func (f *Facts) highest(name string) (highest float64, complete bool) {
	complete = true
	for _, n := range f.Nodes {
		value, found := selector{name: name}.of(n.Metrics)
		highest, complete = max(highest, value), complete && found
	}
	return highest, complete
}

func checkZones(f *Facts, report report) string {
	voters, total := map[string]int{}, 0
	for _, n := range f.Cluster.Nodes {
		if n.Role != "nonvoter" {
			voters[n.Zone]++
			total++
		}
	}
	for _, n := range f.Cluster.Nodes {
		if 2*voters[n.Zone] >= total {
			report(Failure, fmt.Sprintf("losing zone %s leaves no majority: it has %d of %d voters", n.Zone, voters[n.Zone], total),
				fmt.Sprintf("run a node in each of %d zones, with --zone; see `tercet cluster add --help`", zonesMin))
			break
		}
	}
	return fmt.Sprintf("%d voters in %d zones", total, len(voters))
}

func checkStorage(f *Facts, report report) string {
	f.require(report, selector{name: "tercet_disk_ephemeral"}, positive,
		"the data of %s is in memory or in a container's own file system", "put --data on a persistent volume, one node at a time")
	return "no data directory is in memory or in a container's own file system"
}

func checkOpenFiles(f *Facts, report report) string {
	// Go sets the soft limit to one below the hard limit.
	f.require(report, selector{name: "process_max_fds"}, func(limit float64) bool { return limit < openFilesMin-1 },
		fmt.Sprintf("the limit on open files of %%s is below %d", openFilesMin),
		"raise LimitNOFILE in the systemd unit, or the hard limit of the host or container (ulimit -Hn)")
	return fmt.Sprintf("the limit is at least %d", openFilesMin)
}

func checkScrapes(f *Facts, report report) string {
	at, complete := f.highest("tercet_topic_metrics_scrape_timestamp_seconds")
	switch {
	case f.Time.Sub(time.Unix(int64(at), 0)) <= scrapeAgeMax:
	case complete:
		report(Failure, "nothing has scraped /metrics/topics in the last "+roughly(scrapeAgeMax)+", so no alert on groups can fire",
			"add the scrape jobs and alerts of deploy/prometheus, which the packages install in /usr/share/tercet")
	default:
		report(Unchecked, "scrape /metrics/topics; not every node reports whether something does", "")
	}
	return "/metrics/topics is being scraped"
}

func checkAuditLines(f *Facts, report report) string {
	f.require(report, selector{"tercet_log_lines_dropped_total", "kind", "audit"}, positive,
		"audit lines were dropped by %s", "make the log collector keep up; a restart resets the count")
	return "no audit line was dropped"
}

func (p *production) checkBackup(f *Facts, report report) string {
	const fix = "run `tercet backup create DEST --encrypt-to RECIPIENT` daily; see docs/backup.md#schedule"
	b := p.backups[f.cell]
	switch {
	case b.err != nil:
		report(Unchecked, fmt.Sprintf("the last backup was not checked: %v", b.err), "")
	case b.Last == nil:
		report(Failure, "no backup is recorded", fix)
	case f.Time.Sub(b.Last.Created) > backupAgeMax:
		report(Failure, "the last successful backup is "+roughly(f.Time.Sub(b.Last.Created))+" old", fix)
	case !b.Last.Encrypted:
		report(Failure, "the last backup is not encrypted", fix)
	default:
		return "the last one is encrypted, and from " + b.Last.Created.UTC().Format(time.RFC3339)
	}
	return ""
}
