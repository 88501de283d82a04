package doctor

import (
	"io"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// Metrics are a node's metric families by name.
type Metrics map[string]*dto.MetricFamily

// ParseMetrics reads the Prometheus text format.
func ParseMetrics(r io.Reader) (Metrics, error) {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	return parser.TextToMetricFamilies(r)
}

func (m Metrics) series(name string) []*dto.Metric { return m[name].GetMetric() }

// gauge returns the value of a gauge without labels.
func (m Metrics) gauge(name string) (value float64, ok bool) {
	for _, s := range m.series(name) {
		return s.GetGauge().GetValue(), true
	}
	return 0, false
}

// label returns a label of an info metric, or "".
func (m Metrics) label(name, label string) string {
	for _, s := range m.series(name) {
		return labelOf(s, label)
	}
	return ""
}

func labelOf(s *dto.Metric, label string) string {
	for _, l := range s.GetLabel() {
		if l.GetName() == label {
			return l.GetValue()
		}
	}
	return ""
}
