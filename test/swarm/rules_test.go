package swarm

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"tercet.dev/tercet/test/harness"
)

// The rules judge what clients observe by what the model knows.

// delivered checks what holds for any delivery, however late it arrives. It returns nil for a body
// that nobody published.
func (t *model) delivered(g *group, body []byte, deployment string) *message {
	if entry := new(struct{ Body string }); json.Unmarshal(body, entry) == nil { // a stream entry over HTTP
		body = []byte(entry.Body)
	}
	var m *message
	if tag := tagPattern.FindSubmatch(body); tag != nil {
		if n, err := strconv.Atoi(string(tag[1])); err == nil && n < len(t.messages) {
			m = t.messages[n]
		}
	}
	switch {
	case m == nil || !bytes.Equal(body, t.body(m)):
		t.violate("corrupt", "group %s got %d bytes that were not published: %.60q", g.name, len(body), body)
		return nil
	case m.outcome == harness.No:
		t.violate("refused", "group %s got message %d, whose publish was refused", g.name, m.number)
	case t.clock.atMost(m.sent) < m.delay:
		t.violate("early", "group %s got message %d before its delay of %v", g.name, m.number, m.delay)
	case deployment != "" && m.deployment != deployment:
		t.violate("deployment", "deployment %s got message %d of %q", deployment, m.number, m.deployment)
	}
	t.verdict.Logf("  %s: group %s got message %d", t.topic, g.name, m.number)
	g.fate(m).deliveries++
	return m
}

// leased checks a delivery by a receive that began at an instant, after all earlier steps returned.
func (t *model) leased(g *group, m *message, began instant, lease time.Duration) {
	f := g.fate(m)
	bad := func(rule, format string, args ...any) {
		t.violate(rule, "group %s got message %d %s", g.name, m.number, fmt.Sprintf(format, args...))
	}
	switch {
	case t.unanswered, t.resetting:
	case m.removed != "":
		bad("removed", "despite its %s", m.removed)
	case f.final:
		bad("redelivered", "after a confirmed acknowledgement")
	case t.clock.atMost(f.leased) < f.lease && (!g.parks || !t.mayHaveExpired(m)): // expiry ends a lease
		bad("lease", "during another lease")
	case !g.parks && m.stored() && began.atLeast(m.returned) > m.longest:
		bad("retention", "after its retention of %v", m.longest)
	case t.config.limit("paused")+g.config.limit("paused") > 0:
		bad("paused", "while paused")
	}
	f.leased, f.lease = began, lease
	if g.pushed || t.unanswered || t.resetting {
		return
	}
	var inFlight, ofKey uint64
	for _, other := range t.messages {
		o, sameKey := g.fate(other), m.key != "" && other.key == m.key
		if t.clock.atMost(o.leased) < o.lease && !t.mayHaveExpired(other) {
			if inFlight++; sameKey {
				ofKey++
			}
		}
		if sameKey && other.number < m.number && g.config.limit("ordered") > 0 && other.stored() && !other.unordered &&
			f.deliveries+g.unseen == 1 && !o.handled && !g.mayBeExhausted(other) && len(t.reasons(g, other)) == 0 {
			bad("order", "before message %d of its key", other.number)
		}
	}
	for name, n := range map[string]uint64{"maxConcurrency": inFlight, "keyConcurrency": ofKey} {
		if limit := g.config.limit(name); lease > 0 && limit > 0 && n > limit {
			bad("concurrency", "as lease %d with %s %d", n, name, limit)
		}
	}
	if t.lagging { // a late change of the rate may add tokens
		return
	}
	g.recent = append(g.recent, began)
	for i, since := range g.recent {
		if n := len(g.recent) - i; t.exceeds(n, since, g.config.limit("rate"), slices.Max(g.config.values("burst"))) {
			bad("rate", "as delivery %d within %v", n, t.clock.atMost(since))
		}
	}
}

// exceeds reports whether n deliveries since an instant are more than a token bucket allows.
func (t *model) exceeds(n int, since instant, perDay, burst uint64) bool {
	return perDay > 0 && float64(n) > float64(max(1, burst))+float64(perDay)*t.clock.atMost(since).Hours()/24
}

// balance compares a drained group's counters with the messages that its consumers never
// acknowledged. Each needs a reason, and the product must have counted one of its reasons.
func (t *model) balance(g *group, acknowledged uint64, lost map[string]uint64) (rule string, err error) {
	missing, reasonsOf, covered := map[string][]int{}, map[string][]string{}, 0
	for _, m := range t.messages {
		if m.coalesce != "" {
			covered += g.acks
		}
		if r := t.reasons(g, m); t.owes(g, m) {
			missing[fmt.Sprint(r)], reasonsOf[fmt.Sprint(r)] = append(missing[fmt.Sprint(r)], m.number), r
		}
	}
	if numbers := missing["[]"]; numbers != nil {
		return "lost", fmt.Errorf("group %s never got the messages %v; it reports the losses %v", g.name, numbers, lost)
	}
	if acknowledged > uint64(g.acks+covered) {
		return "acknowledged", fmt.Errorf("group %s reports %d acknowledgements, and its consumers sent %d", g.name, acknowledged, g.acks)
	}
	for _, set := range slices.Sorted(maps.Keys(missing)) {
		var numbers []int
		for other, reasons := range reasonsOf {
			if !slices.ContainsFunc(reasons, func(r string) bool { return !slices.Contains(reasonsOf[set], r) }) {
				numbers = append(numbers, missing[other]...)
			}
		}
		var counted uint64
		for _, reason := range reasonsOf[set] {
			if counted += lost[reason]; reason == "expired" && g.late {
				counted += lost["possibly_expired"]
			}
		}
		if counted < uint64(len(numbers)) {
			return "unreported", fmt.Errorf("group %s lost the messages %v for one of %s, and reports %v", g.name, numbers, set, lost)
		}
	}
	return "", nil
}
