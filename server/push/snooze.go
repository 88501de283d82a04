package push

import (
	"math"
	"strconv"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// parseDelay reads the seconds for which an endpoint wants a message to wait.
func parseDelay(text string) (delay time.Duration, ok bool) {
	seconds, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsNaN(seconds) {
		return 0, false
	}
	return time.Duration(math.Ceil(min(max(seconds, 0), limits.RaisedRetentionMax.Seconds()))) * time.Second, true
}

// snooze returns the command that snoozes a message. Until the cluster can do that, it is a failure with the same delay.
func (d *Dispatcher) snooze(delay time.Duration) proto.Settle {
	if d.backend.Status().Level < feature.Level10 {
		return failure(delay, "a snooze counts as a failure until the upgrade is finalized", false)
	}
	return proto.Settle{Op: proto.Snooze, Visibility: delay}
}
