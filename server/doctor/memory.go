package doctor

import (
	"fmt"
	"time"
)

// checkMemory warns before a node is low on memory, and names the client for whose memory large requests and replies wait.
func checkMemory(f *Facts, report report) {
	for n, threshold := range f.gauges("tercet_memory_threshold_bytes") {
		if held, _ := n.Metrics.gauge("tercet_memory_held_bytes"); threshold > 0 && held >= 0.85*threshold {
			report(Warning, fmt.Sprintf("%s holds %.0f MiB of memory, and from %.0f MiB new topics and groups are refused", n.ID, held/(1<<20), threshold/(1<<20)),
				"raise the node's memory limit, or remove unused topics, groups, consumers and connections")
		}
	}
	const metric = "tercet_memory_wait_seconds"
	for n, waited := range f.gauges(metric) {
		report(Warning, fmt.Sprintf("large requests on %s have waited %v for memory held by %s", n.ID, seconds(waited).Round(time.Second), n.Metrics.label(metric, "holder")),
			"check that client and its network, disconnect it, or raise --memory")
	}
}
