package daemon

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"golang.org/x/sync/singleflight"
)

// collectTimeout is how long a scrape waits for a collector.
const collectTimeout = 2 * time.Second

// boundedRegistry answers a scrape even if collectors wait for a stuck engine, since the other metrics must then report that.
type boundedRegistry struct{ *prometheus.Registry }

// Register implements prometheus.Registerer.
func (r boundedRegistry) Register(c prometheus.Collector) error {
	return r.Registry.Register(&boundedCollector{Collector: c})
}

// MustRegister implements prometheus.Registerer.
func (r boundedRegistry) MustRegister(collectors ...prometheus.Collector) {
	for _, c := range collectors {
		r.Registry.MustRegister(&boundedCollector{Collector: c})
	}
}

// boundedCollector repeats its last metrics if a collection takes longer than collectTimeout. At most one collection runs.
type boundedCollector struct {
	prometheus.Collector
	running singleflight.Group
	last    atomic.Pointer[[]prometheus.Metric]
}

// Collect implements prometheus.Collector.
func (c *boundedCollector) Collect(out chan<- prometheus.Metric) {
	select {
	case <-c.running.DoChan("", c.refresh):
	case <-time.After(collectTimeout):
	}
	if last := c.last.Load(); last != nil {
		for _, m := range *last {
			out <- m
		}
	}
}

func (c *boundedCollector) refresh() (any, error) {
	collected := make(chan prometheus.Metric)
	go func() {
		defer close(collected)
		c.Collector.Collect(collected)
	}()
	var metrics []prometheus.Metric
	for m := range collected {
		metrics = append(metrics, freeze(m)) // a GaugeFunc calls its function only when it is written
	}
	c.last.Store(&metrics)
	return nil, nil
}

// frozenMetric is the value of a metric at one time.
type frozenMetric struct {
	prometheus.Metric
	value dto.Metric
	err   error
}

func freeze(m prometheus.Metric) *frozenMetric {
	f := &frozenMetric{Metric: m}
	f.err = m.Write(&f.value)
	return f
}

// Write implements prometheus.Metric.
func (f *frozenMetric) Write(out *dto.Metric) error {
	v := &f.value
	*out = dto.Metric{Label: v.Label, Gauge: v.Gauge, Counter: v.Counter, Summary: v.Summary, Untyped: v.Untyped, Histogram: v.Histogram, TimestampMs: v.TimestampMs}
	return f.err
}
