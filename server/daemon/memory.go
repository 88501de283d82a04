package daemon

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/raft/access"
)

// largeMemory is the budget for large requests and replies, which both ports share.
type largeMemory struct{ pool *budget.Pool }

// newLargeMemory takes an eighth of --memory. A request is copied about three times on its way.
func newLargeMemory(memory int64) largeMemory { return largeMemory{budget.New(max(memory/8, 16<<20))} }

// LargeMemory implements budget.Owner.
func (m largeMemory) LargeMemory() *budget.Pool { return m.pool }

var memoryWaitDesc = prometheus.NewDesc("tercet_memory_wait_seconds",
	"Longest current wait for the budget of large requests and replies, labelled with its largest holder.", []string{"holder"}, nil)

// Describe implements prometheus.Collector.
func (largeMemory) Describe(ch chan<- *prometheus.Desc) { ch <- memoryWaitDesc }

// Collect implements prometheus.Collector. It omits short waits, because each holder is a new series.
func (m largeMemory) Collect(ch chan<- prometheus.Metric) {
	if waited, holder := m.pool.Contention(); waited >= 2*time.Second && holder != "" {
		ch <- prometheus.MustNewConstMetric(memoryWaitDesc, prometheus.GaugeValue, waited.Seconds(), strings.ToValidUTF8(holder, "?"))
	}
}

// The Valkey port finds these by type assertion, which fails silently if two embedded types share a method name.
var (
	_ access.Store = valkeyBackend{}
	_ budget.Owner = valkeyBackend{}
)
