package swarm

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// A control breaks one rule on a real node. A step that begins with "!" is hidden from the model, and
// "!" alone calls lie. Without those steps, the control must break no rule.
type control struct {
	rule, steps string
	lie         func(*app)
	audit       func(*app) (rule string, err error)
}

var controls = []control{
	{rule: "lost", steps: "publish; configure-group; !purge", audit: (*app).balanceGroups},
	{rule: "acknowledged", steps: "configure-group; !publish; !receive then=ack", audit: (*app).balanceGroups},
	{rule: "unreported", steps: "publish; configure-group; purge; !delete-group; !configure-group", audit: (*app).balanceGroups},
	{rule: "unreported", audit: (*app).balanceGroups,
		steps: "configure-group park=1; publish retention=100; receive; !configure-group park=0; advance seconds=700"},
	{rule: "story", steps: "publish; receive then=ack; seek at=end; !",
		lie:   func(a *app) { a.group("a").fate(a.messages[0]).handled = false },
		audit: func(a *app) (string, error) { a.auditStory(a.group("a")); return "", nil }},
	{rule: "corrupt", steps: "publish size=100; !publish size=99; receive count=2"},
	{rule: "refused",
		steps: "configure-topic messageBytesMax=1024; publish size=2000; !delete-topic; !publish size=2000; receive"},
	{rule: "removed", steps: "publish; purge; !publish; receive"},
	{rule: "redelivered", steps: "publish; receive then=ack-all; !seek; receive"},
	{rule: "lease", steps: "publish; receive; !seek; receive"},
	{rule: "early", steps: "publish delay=3000; !publish; receive"},
	{rule: "retention", steps: "publish retention=60; !publish; advance seconds=700; receive"},
	{rule: "deployment", steps: "publish deployment=blue; !publish deployment=green; receive deployment=green"},
	{rule: "setting", steps: "configure-topic depthMax=5; !configure-topic depthMax=6; inspect"},
	{rule: "setting", steps: "configure-group; !delete-group; inspect"},
	{rule: "paused", steps: "configure-group paused=1; publish; !delete-group; receive"},
	{rule: "order", steps: "configure-group ordered=1; publish key=k count=2; !delete-group; receive count=2"},
	{rule: "concurrency", steps: "configure-group maxConcurrency=1; publish count=2; !delete-group; receive count=2"},
	{rule: "rate", steps: "configure-group rate=1/h; publish count=2; !delete-group; receive count=2"},
	{rule: "push-rate", steps: "subscribe reply=ack; !; publish count=2", audit: (*app).unpushed,
		lie: func(a *app) { a.endpoints[0].rate = 1 }},
	{rule: "unpushed", steps: "!configure-topic paused=1; subscribe reply=ack; publish", audit: (*app).unpushed},
	{rule: "revoked", steps: "token do=create; !",
		lie:   func(a *app) { a.tokens[0].revoked = time.Now().Add(-revocationTime) },
		audit: func(a *app) (string, error) { a.auditing = true; a.tryRevoked(); return "", nil }},
	{rule: "jobs", steps: "enqueue; !enqueue", audit: func(a *app) (string, error) { return "jobs", a.auditJobs() }},
	{rule: "valkey-xadd", steps: "!configure-topic messageBytesMax=1024; xadd size=2000"},
	{rule: "tick", steps: "schedule; !; advance seconds=4000", audit: (*app).auditTicks,
		lie: func(a *app) { a.call("DELETE /v1/schedules/"+a.topic, nil) }},
	{rule: "doctor", steps: "publish; !configure-topic depthMax=1", audit: (*app).probe},
}

func TestEachRuleNoticesItsViolation(t *testing.T) {
	r := &verdict{TB: t}
	t.Cleanup(func() {
		if r.cleanUp(); r.Failed() {
			t.Error(r.violations)
		}
	})
	s := scenario{shape: "one"}
	for i := range 2 * len(controls) {
		s.steps = append(s.steps, step{"token", args{"topic": fmt.Sprint("t", i)}})
	}
	w := newWorld(r, s)
	for i, c := range controls {
		t.Run(c.rule, func(t *testing.T) {
			c.play(t, w.apps[fmt.Sprint("t", 2*i)], "")
			c.play(t, w.apps[fmt.Sprint("t", 2*i+1)], c.rule)
		})
	}
}

func (c control) play(t *testing.T, a *app, want string) {
	a.verdict = &verdict{TB: t}
	stranger := &app{w: a.w, model: newModel(a.topic, a.clock, &verdict{TB: t})}
	for line := range strings.SplitSeq("configure-topic; "+c.steps, "; ") {
		line, hidden := strings.CutPrefix(line, "!")
		if hidden && want == "" {
			continue
		}
		actor, x := a, args{}
		name, rest, _ := strings.Cut(line, " ")
		for word := range strings.FieldsSeq(rest) {
			key, value, _ := strings.Cut(word, "=")
			x[key] = value
		}
		if hidden && name != "" {
			actor = stranger
		}
		actor.mu.Lock()
		switch action := findAction(name); {
		case name == "":
			c.lie(a)
		case action.app != nil:
			action.app(actor, x)
		default:
			action.world(a.w, x)
		}
		actor.mu.Unlock()
	}
	harness.Until(t, 5*time.Second, fmt.Sprintf("the violation %q", want), func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		var found []violation
		if a.via++; c.audit != nil {
			if rule, err := c.audit(a); err != nil {
				found = append(found, violation{rule, a.topic, err.Error()})
			}
		}
		found = append(found, a.verdict.violations...)
		if len(found) > 1 || cmp.Or(found...).rule != want {
			return fmt.Errorf("found %v", found)
		}
		return nil
	})
}

func TestPendingSettingBindsOnlyAfterAHeal(t *testing.T) {
	m := newModel("t", nil, nil)
	m.config.set("depthMax", 5, harness.OK)
	m.config.set("depthMax", 2, pending)
	before := m.config.limit("depthMax")
	if m.healed(); before != 5 || m.config.limit("depthMax") != 2 {
		t.Errorf("the limit is %d and then %d, want 5 and then 2", before, m.config.limit("depthMax"))
	}
}

func TestDoctorMustMentionLossesAndFailingSchedules(t *testing.T) {
	green := []finding{{Check: "losses", Status: "ok", Message: "no group has lost a message"}}
	if err := omission(green, false, nil); err != nil {
		t.Error(err)
	}
	if omission(green, true, nil) == nil || omission(green, false, []string{"s"}) == nil {
		t.Error("an omission went unnoticed")
	}
}
