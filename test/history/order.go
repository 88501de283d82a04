package history

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/test/harness"
)

// span is the time during which a message occupied its key in a group.
type span struct {
	Publish
	// first is when its first lease arrived, done when the earliest acknowledgement of its last lease that may have succeeded was sent.
	first, done Moment
}

// checkOrder checks S11. It assumes that no message expires or becomes a dead letter, so that only an acknowledgement frees a key.
// The leases of each message are sorted by count.
func checkOrder(h *History, r *Report, leases map[messageKey][]*lease) {
	byKey := map[messageKey][]span{}
	for _, group := range h.Ordered {
		for _, p := range h.Publishes {
			if ls := leases[messageKey{group, p.Key}]; p.MessageKey != "" && len(ls) > 0 {
				of := messageKey{group, p.MessageKey}
				byKey[of] = append(byKey[of], spanOf(p, ls))
			}
		}
	}
	for _, of := range sortedKeys(byKey) {
		spans := byKey[of]
		slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.first, b.first) })
		latest := spans[0] // of those delivered so far, the one whose publish began last
		for i, next := range spans[1:] {
			r.InOrder++
			if previous := spans[i]; next.first < previous.done {
				r.violate("S11", "group %s, key %s: %s arrived at %v, before %s was acknowledged", of.group, of.key, next.Key, next.first, previous.Key)
			}
			if next.Outcome == harness.OK && next.End < latest.Start {
				r.violate("S11", "group %s, key %s: %s, published at %v, was delivered after %s, published at %v",
					of.group, of.key, next.Key, next.Interval, latest.Key, latest.Interval)
			}
			if next.Start > latest.Start {
				latest = next
			}
		}
	}
}

func spanOf(p Publish, ls []*lease) span {
	s := span{Publish: p, first: math.MaxInt64, done: math.MaxInt64}
	for _, l := range ls {
		s.first = min(s.first, l.End)
	}
	for _, settle := range ls[len(ls)-1].settles {
		if settle.Ack && settle.Outcome != harness.No {
			s.done = min(s.done, settle.Start)
		}
	}
	return s
}
