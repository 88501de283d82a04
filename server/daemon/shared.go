package daemon

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// sharedSettings must agree on all nodes: otherwise what happens to a request depends on the node that takes it, or leads.
var sharedSettings = []string{"drop-header", "durability", "flush-allowed", "flush-databases", "push-allow", "region", "residency"}

// newSharedSettings reports their values, for `tercet doctor` and for a replacement's bundle.
func newSharedSettings(flags map[string]string) prometheus.Collector {
	gauge := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "tercet_shared_setting",
		Help: "1, labelled with the value of a setting that must be the same on all nodes. A list is sorted, with commas.",
	}, []string{"setting", "value"})
	for _, name := range sharedSettings {
		if value, ok := flags[name]; ok {
			items := strings.Split(strings.Trim(value, "[]"), ",") // as pflag prints a list
			slices.Sort(items)
			gauge.WithLabelValues(name, strings.Join(items, ",")).Set(1)
		}
	}
	return gauge
}
