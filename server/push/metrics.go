package push

import (
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/server/wire/preview"
)

// metrics are the dispatcher's Prometheus metrics. None has a user-chosen label; GET /v1/subscriptions/{id} has the figures for one
// subscription.
type metrics struct {
	requests *prometheus.CounterVec
	duration prometheus.Histogram
	inflight prometheus.Gauge
}

// kinds are the classes of push responses, as values of the metrics label "answer".
var kinds = []string{"1xx", "2xx", "3xx", "4xx", "5xx", "429", "timeout", "connection", "blocked", "cancelled"}

func newMetrics(reg prometheus.Registerer, d *Dispatcher) (*metrics, error) {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "tercet_push_requests_total",
			Help: "Requests to the endpoints of subscriptions, by response class.",
		}, []string{"answer"}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "tercet_push_request_duration_seconds",
			Help:    "Time from the start of a push to its response.",
			Buckets: []float64{.001, .005, .01, .05, .1, .5, 1, 5, 10, 60, 300, 1800},
		}),
		inflight: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "tercet_push_requests_inflight",
			Help: "Requests to the endpoints of subscriptions that await a response.",
		}),
	}
	for _, k := range kinds {
		m.requests.WithLabelValues(k)
	}
	if reg == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{m.requests, m.duration, m.inflight, &stateCollector{d}} {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func (m *metrics) observe(a outcome) { m.requests.WithLabelValues(a.kind).Inc() }

var (
	subscriptionsDesc = prometheus.NewDesc("tercet_push_subscriptions", "Subscriptions that this node pushes, by the state of their endpoint.", []string{"state"}, nil)
	stalledDesc       = prometheus.NewDesc("tercet_push_requests_stalled", "Requests still without a response after their message's lease ended. They hold no concurrency slot.", nil, nil)
	oldestDesc        = prometheus.NewDesc("tercet_push_request_oldest_seconds", "Age of the oldest request that awaits a response; 0 without any.", nil, nil)
	workersDesc       = prometheus.NewDesc("tercet_push_topics", "Topics that this node pushes, counted once for each subscription.", nil, nil)

	previewsDesc = prometheus.NewDesc("tercet_push_preview_subscriptions",
		"The part of tercet_push_subscriptions that belongs to previews.", []string{"state"}, nil)
)

type stateCollector struct{ d *Dispatcher }

// Describe implements prometheus.Collector.
func (c *stateCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- subscriptionsDesc
	ch <- previewsDesc
	ch <- stalledDesc
	ch <- oldestDesc
	ch <- workersDesc
}

// Collect implements prometheus.Collector.
func (c *stateCollector) Collect(ch chan<- prometheus.Metric) {
	count := map[string]int{"active": 0, "paused": 0, "throttled": 0, "failing": 0, "blocked": 0}
	previews := map[string]int{}
	c.d.mu.Lock()
	workers := c.d.workers
	runners := slices.Collect(maps.Values(c.d.runners))
	c.d.mu.Unlock()
	stalled, oldest := 0, time.Duration(0)
	for _, f := range runners {
		s, _ := c.d.snapshotOf(f)
		count[s.state]++
		if preview.Has(f.sub.Topic) {
			previews[s.state]++
		}
		stalled += s.stalled
		if begun := f.http.oldest(); !begun.IsZero() {
			oldest = max(oldest, time.Since(begun))
		}
	}
	ch <- prometheus.MustNewConstMetric(stalledDesc, prometheus.GaugeValue, float64(stalled))
	ch <- prometheus.MustNewConstMetric(oldestDesc, prometheus.GaugeValue, oldest.Seconds())
	for state, n := range count {
		ch <- prometheus.MustNewConstMetric(subscriptionsDesc, prometheus.GaugeValue, float64(n), state)
		ch <- prometheus.MustNewConstMetric(previewsDesc, prometheus.GaugeValue, float64(previews[state]), state)
	}
	ch <- prometheus.MustNewConstMetric(workersDesc, prometheus.GaugeValue, float64(workers))
}
