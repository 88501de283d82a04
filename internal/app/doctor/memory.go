package doctor

import (
	"fmt"
	"time"
)

// checkMemory names the client for whose memory a node's large requests and replies wait.
func checkMemory(f *Facts, report report) {
	const metric = "tercet_memory_wait_seconds"
	for n, waited := range f.gauges(metric) {
		report(Warning, fmt.Sprintf("large requests on %s have waited %v for memory held by %s", n.ID, seconds(waited).Round(time.Second), n.Metrics.label(metric, "holder")),
			"check that client and its network, disconnect it, or raise --memory")
	}
}
