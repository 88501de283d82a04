package compat

import (
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/internal/commands/command"
)

// metrics are the front end's Prometheus metrics. Label cardinality is bounded, even for names that clients choose.
type metrics struct {
	unsupported *prometheus.CounterVec
	closed      *prometheus.CounterVec
	refused     *prometheus.CounterVec
	commands    *prometheus.CounterVec
	// ofCommand caches each command's counter by ID, to avoid a label look-up per command.
	ofCommand []atomic.Pointer[prometheus.Counter]
	upstream  *prometheus.CounterVec
	passed    prometheus.Counter // cached upstream{result="passed"}
	dropped   prometheus.Counter

	mu    sync.Mutex
	names map[string]bool
}

// unsupportedNamesMax bounds the distinct unknown commands that are counted by name; further ones are counted as "other".
const unsupportedNamesMax = 200

func newMetrics(reg prometheus.Registerer, s *Server) (*metrics, error) {
	m := &metrics{names: map[string]bool{}, ofCommand: make([]atomic.Pointer[prometheus.Counter], command.Count())}
	counter := func(name, label, help string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
	}
	m.unsupported = counter("tercet_compat_unsupported_total", "command",
		"Commands that clients of the Valkey port asked for and that do not exist here, by name.")
	m.closed = counter("tercet_compat_closed_total", "reason",
		"Connections to the Valkey port that this node closed, by reason.")
	m.refused = counter("tercet_compat_denied_total", "reason",
		"Commands of the Valkey port that were refused for want of authentication or permission.")
	m.commands = counter("tercet_compat_commands_total", "command",
		"Commands of the Valkey port by name.")
	m.upstream = counter("tercet_compat_upstream_commands_total", "result",
		"Commands of the Valkey port that were the upstream's, by what became of them: passed, or refused because it could not be reached.")
	m.passed = m.upstream.WithLabelValues("passed")
	m.dropped = prometheus.NewCounter(prometheus.CounterOpts{Name: "tercet_compat_messages_dropped_total",
		Help: "Keyspace notifications and messages of scripts and transactions that this node was too slow to deliver."})
	gauge := func(name, help string, v func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, v)
	}
	for _, c := range []prometheus.Collector{
		m.unsupported, m.closed, m.refused, m.commands, m.upstream, m.dropped, s.holder.Returned, &s.refusals,
		gauge("tercet_compat_pops_held", "Pops of this node's clients that are neither confirmed nor returned yet.",
			func() float64 { return float64(s.holder.Unconfirmed()) }),
		gauge("tercet_compat_connections", "Open connections to the Valkey port.", func() float64 { return float64(s.clients.count()) }),
		gauge("tercet_compat_blocked_clients", "Clients of the Valkey port that wait in a blocking command.", func() float64 { return float64(s.blocked.Load()) }),
		gauge("tercet_compat_buffer_bytes", "Bytes of input and output in memory for clients of the Valkey port.", func() float64 { return float64(s.bufferBytes()) }),
	} {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// unknown counts a command that does not exist.
func (m *metrics) unknown(name string) {
	name = command.Lower(name)
	if len(name) > 40 || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r >= 0x7f }) {
		name = "other"
	}
	m.mu.Lock()
	if !m.names[name] {
		if len(m.names) >= unsupportedNamesMax {
			name = "other"
		}
		m.names[name] = true
	}
	m.mu.Unlock()
	m.unsupported.WithLabelValues(name).Inc()
}

// ran counts a command that is about to run.
func (m *metrics) ran(spec *command.Spec) {
	counter := m.ofCommand[spec.ID].Load()
	if counter == nil {
		c := m.commands.WithLabelValues(spec.Name)
		counter = &c
		m.ofCommand[spec.ID].Store(counter)
	}
	(*counter).Inc()
}

func (s *Server) bufferBytes() int64 {
	large, _ := s.large.Usage()
	return s.memory.Used() + large
}
