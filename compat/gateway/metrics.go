package gateway

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway/internal/tuple"
	"tercet.dev/tercet/internal/errs"
)

type metrics struct {
	operations *prometheus.HistogramVec
	lost       *prometheus.CounterVec
}

func newMetrics(r prometheus.Registerer, g *Gateway) (*metrics, error) {
	m := &metrics{operations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "tercet_gateway_operation_duration_seconds",
		Help:    "Time of one operation on the upstream, by operation and outcome (ok, or the error's code).",
		Buckets: prometheus.ExponentialBuckets(0.0001, 2, 18),
	}, []string{"op", "outcome"})}
	m.lost = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "tercet_gateway_lost_total", Help: "Messages that left a group without an acknowledgement, as found by this gateway. The log names the group.",
	}, []string{"reason"})
	for _, reason := range lossReasons {
		m.lost.WithLabelValues(reason)
	}
	if r == nil {
		return m, nil
	}
	durability := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "tercet_gateway_info", Help: "Always 1; the label is the durability of a publish.",
		ConstLabels: prometheus.Labels{"durability": g.o.Durability.Level().String()},
	}, func() float64 { return 1 })
	connected := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "tercet_gateway_connection_age_seconds", Help: "Time since the upstream was last dialled anew.",
	}, func() float64 { return time.Since(g.up.current.Load().since).Seconds() })
	collectors := []prometheus.Collector{m.operations, m.lost, durability, connected}
	if g.o.Target.IAM != nil {
		collectors = append(collectors, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "tercet_gateway_token_age_seconds", Help: "Time since the last IAM token was made. Connections log in again after 10 hours.",
		}, func() float64 { return time.Since(time.Unix(g.o.Target.tokenTime.Load(), 0)).Seconds() }))
	}
	for _, c := range collectors {
		if err := r.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func (m *metrics) observe(op string, start time.Time, err error) {
	outcome := "ok"
	if err != nil {
		outcome = errs.From(err).Code.String()
	}
	m.operations.WithLabelValues(op, outcome).Observe(time.Since(start).Seconds())
}

// lossReasons are those of a cluster that the scripts report.
var lossReasons = []string{"expired", "max_deliveries", "dead_letter_expired", "removed", "dropped"}

// recordLosses counts and logs lost messages, given rows of a reason and a count.
func (g *Gateway) recordLosses(topic, group string, rows []valkey.ValkeyMessage) error {
	counts := make(map[string]int64)
	for _, row := range rows {
		var reason string
		var n int64
		if err := tuple.Of(row.ToArray()).Scan("a script", &reason, &n); err != nil {
			return err
		}
		counts[reason] += n
	}
	for reason, n := range counts {
		g.metrics.lost.WithLabelValues(reason).Add(float64(n))
		g.log.Warn("messages were lost", "topic", topic, "group", group, "reason", reason, "count", n)
	}
	return nil
}
