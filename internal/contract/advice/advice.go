// Package advice has what the Valkey port tells doctor and the console about its clients: the names of the metrics.
package advice

// The metrics exist only while there is something to report.
const (
	// UnheldMetric has the labels framework and pattern, which at-least-once-pops lacks.
	UnheldMetric = "tercet_compat_unheld_queue_info"
	// HeldMetric has the value of at-least-once-pops in the label patterns, as a Go string literal because it can be binary.
	HeldMetric = "tercet_compat_held_patterns_info"
)
