package cell

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/server/internal/cell/network"
)

var (
	infoDesc      = prometheus.NewDesc("tercet_cell_info", "1, labelled with the number of this node's cell.", []string{"cell"}, nil)
	upDesc        = prometheus.NewDesc("tercet_cell_up", "1 while this node can reach a node of the cell that has a leader.", []string{"cell"}, nil)
	detachedDesc  = prometheus.NewDesc("tercet_cell_detached", "1 while this node's cell has been restored or recovered, and not been added again.", nil, nil)
	forwardedDesc = prometheus.NewDesc("tercet_cell_forwarded_total", "Commands that this node has sent to the cell.", []string{"cell"}, nil)
	changesDesc   = prometheus.NewDesc("tercet_cell_route_changes_total", "Changes of route that this node has completed or abandoned.", []string{"outcome"}, nil)
	routesDesc    = prometheus.NewDesc("tercet_cell_routes", "Topics that have been moved, spread or pinned.", nil, nil)
	cpuDesc       = prometheus.NewDesc("tercet_cell_cpu_ratio", "The used fraction of the processor time that this node may use, as the balancer sees it.", nil, nil)
)

// collector exports the metrics of cells. A single cluster has none.
type collector struct{ r *Router }

// Describe implements prometheus.Collector.
func (collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{infoDesc, upDesc, detachedDesc, forwardedDesc, changesDesc, routesDesc, cpuDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	n, v := c.r.net, c.r.net.View()
	if v.Cells == nil {
		return
	}
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	counter := func(d *prometheus.Desc, value uint64, label string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(value), label)
	}
	one := map[bool]float64{true: 1}
	gauge(infoDesc, 1, strconv.Itoa(int(v.Self)))
	gauge(detachedDesc, one[v.Is(network.Detached)])
	gauge(routesDesc, float64(len(v.Routes)))
	gauge(cpuDesc, n.Status().Load.CPU)
	counter(changesDesc, c.r.control.Changed.Load(), "done")
	counter(changesDesc, c.r.control.Refused.Load(), "refused")
	for _, cell := range v.IDs() {
		gauge(upDesc, one[n.Up(cell)], strconv.Itoa(int(cell)))
		if cell != v.Self {
			counter(forwardedDesc, n.Forwarded[cell].Load(), strconv.Itoa(int(cell)))
		}
	}
}
