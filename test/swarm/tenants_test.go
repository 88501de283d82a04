package swarm

import (
	"fmt"
	"net/http"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// These actions concern one message key.

// configureKey pauses, resumes or limits a key in a group.
func (a *app) configureKey(x args) {
	g, key := a.group(x["group"]), x["key"]
	fields, numbers := object{}, map[string]uint64{}
	if x.has("paused") {
		fields["paused"], numbers["paused"] = x.int("paused") > 0, uint64(x.int("paused"))
	}
	if x.has("concurrency") {
		fields["concurrency"], numbers["concurrency"] = x.int("concurrency"), uint64(x.int("concurrency"))
	}
	answer := a.change(fmt.Sprintf("PATCH %s/key?key=%s", a.groupPath(g), key), fields)
	for name, n := range numbers {
		g.ofKeys.set(key+" "+name, n, answer.Outcome)
	}
	if answer.Outcome != harness.No {
		g.configured[key] = true
	}
}

// pausesKey reports whether a group has surely paused a key.
func (g *group) pausesKey(key string) bool {
	return g.ofKeys.limit(key+" paused") > 0 && g.config.limit("ordered")+g.config.limit("fair") > 0 && !g.pushed
}

// resumeKeys removes the settings of a group's keys. A group that does not deliver by key refuses that, and ignores them.
func (a *app) resumeKeys(g *group) (ok bool) {
	for key := range g.configured {
		answer := a.change(fmt.Sprintf("PATCH %s/key?key=%s", a.groupPath(g), key), object{"paused": false, "concurrency": 0})
		g.ofKeys.set(key+" paused", 0, answer.Outcome)
		if answer.Outcome != harness.OK && answer.Status != http.StatusPreconditionFailed && answer.Status != http.StatusNotFound {
			return false
		}
	}
	return true
}

// erase removes a key's messages from the topic.
func (a *app) erase(x args) {
	answer := a.change("POST "+a.path()+"/erase", wire.Erase{Key: x["key"]})
	if answer.Outcome == harness.No {
		return
	}
	var erased wire.Erased
	whole := decode(answer, &erased) && erased.Next == ""
	a.unanswered = a.unanswered || answer.Status == 0
	for _, m := range a.messages {
		if m.key != x["key"] {
			continue
		}
		m.excuses = append(m.excuses, unowed)
		if whole && m.stored() {
			m.removed = "erasure"
		}
		for _, g := range a.groups {
			g.fate(m).lease = 0
		}
	}
}

// mayPrioritize reports whether a send with a priority has a chance.
func (t *model) mayPrioritize() bool {
	for _, g := range t.groups {
		if g.config.may("priorities") || g.pushed {
			return true
		}
	}
	return false
}
