package pin

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

var idleDesc = prometheus.NewDesc("tercet_transfer_idle_seconds",
	"Time since a snapshot or backup from this node made progress. Its files are pinned or released.", []string{"transfer", "files"}, nil)

// Describe implements prometheus.Collector.
func (s *Set) Describe(ch chan<- *prometheus.Desc) { ch <- idleDesc }

// Collect implements prometheus.Collector.
func (s *Set) Collect(ch chan<- prometheus.Metric) {
	longest := make(map[[2]string]time.Duration) // a duplicate series would fail the scrape
	for p := range s.All {
		labels := [2]string{p.Name, "pinned"}
		if p.Released() {
			labels[1] = "released"
		}
		longest[labels] = max(longest[labels], p.Idle(time.Now()))
	}
	for labels, idle := range longest {
		ch <- prometheus.MustNewConstMetric(idleDesc, prometheus.GaugeValue, idle.Seconds(), labels[:]...)
	}
}
