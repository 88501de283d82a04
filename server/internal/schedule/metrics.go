package schedule

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/server/wire"
)

// metrics count what this node did as the leader. None has a schedule's name as a label.
type metrics struct {
	ticks, catchUps, failures prometheus.Counter
	delay                     prometheus.Histogram
}

var schedulesDesc = prometheus.NewDesc("tercet_schedules", "Schedules by state. Only the leader counts them.", []string{"state"}, nil)

func newMetrics() *metrics {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	return &metrics{
		ticks:    counter("tercet_schedule_ticks_total", "Ticks of schedules that this node published."),
		catchUps: counter("tercet_schedule_catch_ups_total", "Published ticks that followed ticks without a message of their own."),
		failures: counter("tercet_schedule_failures_total", "Attempts to publish a tick that failed and will be retried."),
		delay: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "tercet_schedule_delay_seconds",
			Help:    "Time from a tick's due time until its message was stored.",
			Buckets: []float64{.01, .05, .1, .5, 1, 5, 10, 60, 600, 3600},
		}),
	}
}

func (m *metrics) published(delay time.Duration, catchUp bool) {
	m.ticks.Inc()
	m.delay.Observe(delay.Seconds())
	if catchUp {
		m.catchUps.Inc()
	}
}

// Describe implements prometheus.Collector.
func (s *Scheduler) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(s, out) }

// Collect implements prometheus.Collector.
func (s *Scheduler) Collect(out chan<- prometheus.Metric) {
	counts := map[string]float64{wire.ScheduleActive: 0, wire.SchedulePaused: 0, wire.ScheduleFailing: 0}
	s.mu.Lock()
	for _, t := range s.timers {
		switch {
		case t.failing():
			counts[wire.ScheduleFailing]++
		case t.at.IsZero():
			counts[wire.SchedulePaused]++
		default:
			counts[wire.ScheduleActive]++
		}
	}
	s.mu.Unlock()
	for state, n := range counts {
		out <- prometheus.MustNewConstMetric(schedulesDesc, prometheus.GaugeValue, n, state)
	}
	for _, m := range []prometheus.Metric{s.metrics.ticks, s.metrics.catchUps, s.metrics.failures, s.metrics.delay} {
		out <- m
	}
}
