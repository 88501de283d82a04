package swarm

import (
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// These checks follow a lease beyond the step that took it.

func (a *app) leasePath(g *group, receipt string) string {
	return fmt.Sprintf("/api/v3/topic/%s/consumer/%s/lease/%s", a.topic, g.name, receipt)
}

// shown returns a message's state in a group.
func (a *app) shown(g *group, m *message) (wire.GroupTimeline, bool) {
	var timeline wire.Timeline
	decode(a.call("GET "+a.path()+"/messages/"+m.id, nil), &timeline)
	for _, shown := range timeline.Groups {
		if shown.Group == g.name {
			return shown, true
		}
	}
	return wire.GroupTimeline{}, false
}

// settleLate is a consumer that has outlived its lease, and uses its receipt after the next delivery.
func (a *app) settleLate(g *group, m *message, receipt string) {
	method, body := "DELETE ", any(nil)
	if how := (a.via + m.number) % 3; how > 0 {
		method, body = "PATCH ", object{"release": how == 1, "visibilityTimeoutSeconds": 1}
	}
	answer := a.call(method+a.leasePath(g, receipt), body)
	if a.applies("receipt", answer.Outcome != harness.Unknown) && answer.Outcome == harness.OK {
		a.violate("receipt", "group %s accepts %s%v with an earlier receipt of message %d", g.name, method, body, m.number)
	}
}

// renewLeases is a slow consumer in each group. Its newest lease must be as it was confirmed, and it
// extends that.
func (a *app) renewLeases() {
	if a.w.isGateway() {
		return
	}
	for _, g := range a.groups {
		for _, m := range slices.Backward(a.messages) {
			if a.holds(g, m) {
				a.renew(g, m)
				break
			}
		}
	}
}

// holds reports whether a consumer surely has a lease on a message.
func (t *model) holds(g *group, m *message) bool {
	f := g.fate(m)
	return m.stored() && m.id == f.deliveredAs && t.clock.atMost(f.leased) < f.lease && len(t.reasons(g, m)) == 0 && !t.mayHaveExpired(m)
}

func (a *app) renew(g *group, m *message) {
	f := g.fate(m)
	shown, ok := a.shown(g, m)
	if !a.applies("lease", ok && a.holds(g, m)) {
		return
	}
	from, _ := time.Parse(time.RFC3339, shown.LeasedAt)
	until, _ := time.Parse(time.RFC3339, shown.LeasedUntil)
	if shown.State != "leased" || until.Sub(from) < f.lease-time.Second { // the dates are converted from cluster time
		a.violate("lease", "group %s shows message %d as %+v during a lease of %v", g.name, m.number, shown, f.lease)
	}
	a.extend(g, m, f.receipt, min(int(f.lease.Seconds())+600, 3600))
}

func (a *app) extend(g *group, m *message, receipt string, by int) harness.Answer {
	began := a.clock.now()
	answer := a.call("PATCH "+a.leasePath(g, receipt)+"/visibility", object{"visibilityTimeoutSeconds": by})
	if f := g.fate(m); answer.Outcome == harness.OK {
		f.leased, f.lease = began, seconds(by)
	}
	return answer
}

// A failedPush is a first delivery to which the endpoint has responded with an error.
type failedPush struct {
	group   *group
	message *message
}

// awaitRelease checks that the last failed push has ended its lease, so that the retry delay applies.
// After an election the lease must expire instead, and only a single node never has one.
func (a *app) awaitRelease(limit time.Duration) {
	p := a.failedPush
	a.failedPush = nil
	if p == nil || shapes[a.w.shape].nodes > 1 || p.group.restarted || !p.message.stored() {
		return
	}
	var err error
	a.unlocked(func() {
		err = poll(limit, func() error {
			a.mu.Lock()
			defer a.mu.Unlock()
			if a.w.disturbed.Load() {
				return nil
			}
			if shown, ok := a.shown(p.group, p.message); a.applies("retry", ok) && shown.State == "leased" && shown.Deliveries == 1 {
				return fmt.Errorf("group %s still has a lease on message %d after its push failed", p.group.name, p.message.number)
			}
			return nil
		})
	})
	if err != nil {
		a.violate("retry", "%v", err)
	}
}
