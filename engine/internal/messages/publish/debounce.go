package publish

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto"
)

// countReplacing counts the pending messages that replace a stored one, or an earlier one of their batch. They do not add to the
// topic's depth.
func (pb *Publisher) countReplacing(t *topic.Topic) (n int, err error) {
	seen := make(map[proto.DebounceKey]bool)
	for i := range pb.options {
		x := &pb.options[i]
		if !x.series.Debounced() {
			continue
		}
		duplicate, err := pb.isDuplicate(t, x)
		if err != nil {
			return 0, err
		}
		if duplicate {
			continue
		}
		if seen[x.series.Key] || pb.Delays.Replaces(t, x.series.Key) {
			n++
		}
		seen[x.series.Key] = true
	}
	return n, nil
}
