package jobqueues

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

// queueMetricsMax bounds the queues of one scrape.
const queueMetricsMax = 1000

var (
	jobsDesc = prometheus.NewDesc("tercet_jobs",
		"Jobs in all queues of a job framework, by state. A state that its keys do not tell is absent.", []string{"framework", "state"}, nil)
	oldestDesc = prometheus.NewDesc("tercet_jobs_oldest_waiting_seconds",
		"How long the oldest waiting or overdue job of a job framework has waited, in queues that are not paused.", []string{"framework"}, nil)
	partialDesc = prometheus.NewDesc("tercet_jobs_partial",
		"1 while job queues may be missing: the node has not searched all its keys recently, or there are too many.", nil, nil)

	queueLabels   = []string{"framework", "db", "queue"}
	queueJobsDesc = prometheus.NewDesc("tercet_job_queue_jobs",
		"Jobs of the queue by state. A state that its keys do not tell is absent.", []string{"framework", "db", "queue", "state"}, nil)
	queueOldestDesc = prometheus.NewDesc("tercet_job_queue_oldest_waiting_seconds",
		"How long the oldest waiting or overdue job of the queue has waited; 0 without any.", queueLabels, nil)
	queuePausedDesc = prometheus.NewDesc("tercet_job_queue_paused", "1 while the queue is paused.", queueLabels, nil)
	truncatedDesc   = prometheus.NewDesc("tercet_job_queue_metrics_truncated",
		"1 when queues that match were left out, since there are too many for one scrape.", nil, nil)
)

func statesOf(q *wire.JobQueue) map[string]count {
	return map[string]count{"waiting": q.Waiting, "running": q.Running, "delayed": q.Delayed, "failed": q.Failed}
}

func gauge(desc *prometheus.Desc, value float64, labels ...string) prometheus.Metric {
	return prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
}

func boolGauge(desc *prometheus.Desc, set bool, labels ...string) prometheus.Metric {
	if set {
		return gauge(desc, 1, labels...)
	}
	return gauge(desc, 0, labels...)
}

// Describe implements prometheus.Collector.
func (m *Monitor) Describe(out chan<- *prometheus.Desc) {
	out <- jobsDesc
	out <- oldestDesc
	out <- partialDesc
}

// scrapeWaitMax keeps a slow count from failing the scrape of all the node's metrics. `tercet doctor` waits 3 s for one.
const scrapeWaitMax = 2 * time.Second

// Collect implements prometheus.Collector, with the sums per framework. A node that is not ready exports none, because the jobs in its
// replica would seem to grow old.
func (m *Monitor) Collect(out chan<- prometheus.Metric) {
	if m.search.Node.Ready() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(m.search.ctx, scrapeWaitMax)
	defer cancel()
	c, err := m.current(ctx, byScrape, nil)
	if err != nil {
		return
	}
	jobs, oldest := map[[2]string]int64{}, map[string]float64{}
	for _, q := range c.queues {
		oldest[q.Framework] = max(oldest[q.Framework], unpausedAge(&q))
		for state, n := range statesOf(&q) {
			if n != nil {
				jobs[[2]string{q.Framework, state}] += *n
			}
		}
	}
	for labels, n := range jobs {
		out <- gauge(jobsDesc, float64(n), labels[:]...)
	}
	for framework, age := range oldest {
		out <- gauge(oldestDesc, age, framework)
	}
	out <- boolGauge(partialDesc, c.partial)
}

// serveMetrics responds with the series per queue, which are likewise absent while the node is not ready.
func (m *Monitor) serveMetrics(c *server.Call) (int, any, error) {
	s, err := selectionOf(c)
	if err == nil && s.hidesNames {
		err = namesNeedAdmin()
	}
	if err != nil {
		return 0, nil, err
	}
	registry := prometheus.NewRegistry()
	if m.search.Node.Ready() == nil {
		counts, err := m.current(c.Context(), byScrape, s.names)
		if err != nil {
			return 0, nil, err
		}
		registry.MustRegister(queueCollector(s.of(counts)))
	}
	return http.StatusOK, promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), nil
}

// queueCollector is an unchecked prometheus.Collector.
type queueCollector []wire.JobQueue

// Describe implements prometheus.Collector.
func (queueCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. If there are too many queues, it exports the most urgent.
func (queues queueCollector) Collect(out chan<- prometheus.Metric) {
	out <- boolGauge(truncatedDesc, len(queues) > queueMetricsMax)
	for _, q := range queues[:min(len(queues), queueMetricsMax)] {
		db := strconv.Itoa(q.DB)
		for state, n := range statesOf(&q) {
			if n != nil {
				out <- gauge(queueJobsDesc, float64(*n), q.Framework, db, q.Name, state)
			}
		}
		if q.OldestSeconds != nil {
			out <- gauge(queueOldestDesc, *q.OldestSeconds, q.Framework, db, q.Name)
		}
		out <- boolGauge(queuePausedDesc, q.Paused, q.Framework, db, q.Name)
	}
}
