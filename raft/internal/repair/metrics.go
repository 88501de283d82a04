package repair

import (
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/raft/repairlog"
)

var (
	lastScrubDesc = prometheus.NewDesc("tercet_scrub_last_completed_timestamp_seconds", "When this node's last complete scrub ended; 0 before the first.", nil, nil)
	scrubbedDesc  = prometheus.NewDesc("tercet_scrub_bytes_total", "Bytes that scrubs have read and checked.", nil, nil)
	damagedDesc   = prometheus.NewDesc("tercet_damaged_files", "Files with damage that is not repaired: packs now, other files as of the last scrub.", nil, nil)
	repairsDesc   = prometheus.NewDesc("tercet_repairs_total", "Repairs of this node's data, by kind. The count survives restarts.", []string{"kind"}, nil)
)

// Describe implements prometheus.Collector.
func (s *Service) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{lastScrubDesc, scrubbedDesc, damagedDesc, repairsDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (s *Service) Collect(out chan<- prometheus.Metric) {
	if !s.running() {
		return
	}
	record := s.Journal.Record()
	s.mu.Lock()
	scrubbed := s.scrubbed
	s.mu.Unlock()
	out <- prometheus.MustNewConstMetric(lastScrubDesc, prometheus.GaugeValue, float64(max(record.LastScrub.Finished.Unix(), 0)))
	out <- prometheus.MustNewConstMetric(scrubbedDesc, prometheus.CounterValue, float64(scrubbed))
	out <- prometheus.MustNewConstMetric(damagedDesc, prometheus.GaugeValue, float64(max(len(s.store.DamagedPacks()), record.LastScrub.Damaged)))
	for _, kind := range repairlog.Kinds {
		out <- prometheus.MustNewConstMetric(repairsDesc, prometheus.CounterValue, float64(record.Totals[kind]), string(kind))
	}
}
