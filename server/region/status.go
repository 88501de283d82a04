package region

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
)

// Status returns this node's view of the neighbours. It needs no quorum, but lacks the leader's figures without one.
func (r *Router) Status(ctx context.Context) (wire.Regions, error) {
	out := wire.Regions{Region: r.o.Region, Residency: residency(r.o.Strict), Neighbours: []wire.Neighbour{}}
	ctx, cancel := context.WithTimeout(ctx, askTimeout) // for all neighbours together
	defer cancel()
	for _, n := range r.neighbours {
		b, err := n.backlog(n.router.node.StaleQuery)
		if err != nil {
			return out, err
		}
		s := wire.Neighbour{Region: n.Region, Outbox: n.Outbox(), Deferred: b.waiting, Parked: b.parked, QuotaBytes: r.o.Quota}
		for _, e := range n.endpoints {
			s.URLs = append(s.URLs, e.url)
		}
		if s.State, err = n.state(); err != nil {
			s.Error = err.Error()
		}
		if p := n.policy.Load(); p != nil {
			s.Residency = residency(p.cluster.Strict)
		}
		if b.oldestAt > 0 {
			s.OldestAt = string(wire.AppendTime(nil, b.oldestAt))
		}
		if leader, err := n.askLeader(ctx, forward.Amount{}); err == nil && access.Check(ctx) == nil {
			s.DeferredBytes, s.RelocationError = leader.Bytes, leader.RelocationError
		}
		out.Neighbours = append(out.Neighbours, s)
	}
	return out, nil
}

func newMessageCounter() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "tercet_region_messages_total",
		Help: "Messages of a neighbouring region that this node deferred or relocated, that their home refused, or that it found expired.",
	}, []string{"region", "event"})
}

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, append([]string{"region"}, labels...), nil)
}

var (
	upDesc       = describe("tercet_region_up", "1 while this node can forward publishes to a neighbouring region.")
	messagesDesc = describe("tercet_deferred_messages", "Messages stored for a neighbouring region: waiting for relocation, or parked because it refused them.", "state")
	ageDesc      = describe("tercet_deferred_oldest_age_seconds", "Age of the oldest message waiting for relocation; 0 without any.")
	bytesDesc    = describe("tercet_deferred_bytes", "Bytes stored for a neighbouring region. Only the leader reports it.")
	quotaDesc    = describe("tercet_deferred_quota_bytes", "The limit of tercet_deferred_bytes.")
)

type collector struct{ r *Router }

// Describe implements prometheus.Collector.
func (collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{upDesc, messagesDesc, ageDesc, bytesDesc, quotaDesc} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	for _, n := range c.r.neighbours {
		gauge := func(d *prometheus.Desc, value float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, append([]string{n.Region}, labels...)...)
		}
		var up, age float64
		if n.Up() {
			up = 1
		}
		gauge(upDesc, up)
		gauge(quotaDesc, float64(c.r.o.Quota))
		if u := n.usage.Load(); u != nil {
			held, _ := u.reserve(forward.Amount{}, c.r.o.Quota)
			gauge(bytesDesc, float64(held))
		}
		b, err := n.backlog(n.router.node.StaleQuery)
		if err != nil {
			continue
		}
		if b.oldestAt > 0 {
			age = max(time.Since(time.UnixMilli(b.oldestAt)).Seconds(), 0)
		}
		gauge(messagesDesc, float64(b.waiting), "waiting")
		gauge(messagesDesc, float64(b.parked), "parked")
		gauge(ageDesc, age)
	}
}
