package swarm

import (
	"encoding/json"
	"fmt"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func (a *app) noticeTopic() string { return a.topic + "-failed" }

// reject gives a message up with a final error.
func (a *app) reject(g *group, m *message, receipt string) (answer harness.Answer) {
	c := *a.client()
	c.Header = c.Header.Clone()
	c.Header.Set(wire.HeaderReject, "1")
	g.fate(m).lease, g.fate(m).rejected = 0, true
	a.unlocked(func() {
		answer = a.w.call(&c, "PATCH "+a.leasePath(g, receipt), object{"release": true, "visibilityTimeoutSeconds": 0})
	})
	return answer
}

// noteAnnouncing records when a group surely began to announce all its dead letters. It follows each change of settings.
func (a *app) noteAnnouncing(g *group) {
	if g.config.limit(settings.DeadLetterTopicName) == 0 {
		g.announcing = nil
	} else if g.announcing == nil {
		g.announcing = &announcing{a.clock.now(), len(a.messages)}
	}
}

type announcing struct {
	since instant
	// first is the number of the first message that was published afterwards.
	first int
}

// auditNotices checks that each dead letter has one notice of its last parking.
func (a *app) auditNotices() (rule string, err error) {
	for _, g := range a.groups {
		// A restore, or the notices' retention of a day, may have removed some.
		if g.announcing == nil || g.restarted || a.clock.atMost(g.announcing.since) > 23*time.Hour {
			continue
		}
		var dead wire.Parked
		if answer := a.call("GET "+a.groupPath(g)+"/parked?body=false&limit=1000", nil); !decode(answer, &dead) {
			return "stuck", fmt.Errorf("the dead letters of group %s: %v", g.name, answer)
		}
		owed, notices := map[string]bool{}, a.countNotices(g)
		for _, m := range a.messages[g.announcing.first:] {
			owed[m.id] = m.original == nil
		}
		for _, d := range dead.Messages {
			n := notices[fmt.Sprint(d.MessageID, d.Deliveries, d.Reason)]
			if a.applies("notice", owed[d.MessageID]) && (n == 0 || n > 1 && !g.redriven) {
				return "notice", fmt.Errorf("group %s has %d notices of the dead letter %s", g.name, n, d.MessageID)
			}
		}
	}
	return "", nil
}

func (a *app) countNotices(g *group) map[string]int {
	counts := map[string]int{}
	for from := uint64(0); ; {
		var page wire.Messages
		decode(a.call(fmt.Sprintf("GET /v1/topics/%s/messages?limit=1000&from=%d", a.noticeTopic(), from), nil), &page)
		for _, m := range page.Messages {
			if n := new(wire.DeadLetterNotice); json.Unmarshal(m.Body, n) == nil && n.Group == g.name {
				counts[fmt.Sprint(n.MessageID, n.Deliveries, n.Reason)]++
			}
		}
		from = page.Next
		if from == 0 {
			return counts
		}
	}
}
