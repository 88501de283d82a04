package swarm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// triggerSettings are those that a vercel.json can have.
var triggerSettings = []string{"initialDelaySeconds", "maxConcurrency", "maxDeliveries"}

// routeGroup is the group that Vercel derives from api/v.ts. The others need keepGroups, or the older type of trigger, which names its group.
const routeGroup = "api_Sv_Dts"

// distribute deals a step's settings out to its places: the group, by the API or in the manifest, the
// manifest's entry for the subscription, and the trigger in vercel.json.
func distribute(x args) map[string]args {
	x = subscriptionSettings(x)
	places := strings.Split(x["in"], ",")
	at := map[string]args{"api": {}, "groups": {}, "entry": {}, "trigger": {}}
	for i, s := range settings.Subscriptions().Where(func(s *settings.Setting) bool { return x.has(s.Name) }) {
		place := places[i%len(places)]
		if at[place] == nil || place == "trigger" && !(x.has("vercel") && slices.Contains(triggerSettings, s.Name)) {
			place = "entry"
		}
		at[place][s.Name] = x[s.Name]
	}
	return at
}

// deploy ships the application with `tercet apply`. Its deployments are blue and green in turn, so every
// second one is also a rollback. The previous one publishes until the last moment, or with late beyond it.
func (a *app) deploy(x args) {
	a.discoverGroups()
	a.publish(args{"count": "2", "delay": x["backlog"]})
	previous, began := a.deployment, a.clock.now()
	a.handsOver = a.handsOver || x.has("handOver")
	if !x.has("same") || a.deployment == "" {
		a.deployment = map[string]string{"": "blue", "blue": "green", "green": "blue"}[a.deployment]
	}
	dir, at, first := filepath.Join(a.w.cells[0].Dir, a.topic), distribute(x), len(a.endpoints)
	own := args{"deployment": a.deployment, "reply": x["reply"], "handOver": x["handOver"]}
	maps.Copy(own, at["entry"])
	maps.Copy(own, at["trigger"])
	groupFields, groupNumbers := chosen(settings.Groups, at["groups"])
	names := strings.Split(cmp.Or(x["groups"], "a"), ",")
	for _, name := range names {
		if len(at["api"]) > 0 {
			at["api"]["group"] = name
			a.configureGroup(at["api"])
		}
	}
	// A manifest resets what an earlier one had set, also if the API has just given it the same value.
	for _, g := range a.groups {
		for _, name := range g.applied {
			g.configure(map[string]uint64{name: 0}, harness.Unknown)
		}
	}
	lists := map[string][]object{}
	for _, name := range names {
		if len(groupFields) > 0 {
			groupFields["topic"], groupFields["name"] = a.topic, name
			lists["groups"] = append(lists["groups"], maps.Clone(groupFields))
			a.group(name).configure(groupNumbers, harness.Unknown) // pushes may overtake the command's exit
			a.group(name).applied = slices.AppendSeq(a.group(name).applied, maps.Keys(groupNumbers))
		}
		own["group"] = name
		e, fields := a.newEndpoint(own)
		e.applied = true
		if x.has("vercel") {
			lists["vercel"] = append(lists["vercel"], a.writeProject(filepath.Join(dir, name), fields, at["trigger"]))
		} else {
			lists["subscriptions"] = append(lists["subscriptions"], fields)
		}
	}
	var pruned []*endpoint
	for _, e := range a.endpoints[:first] {
		kept := slices.ContainsFunc(a.endpoints[first:], func(next *endpoint) bool { return next.group == e.group })
		if e.applied && x.has("prune") && e.deployment == a.deployment && !kept {
			e.group.unrouted = append(e.group.unrouted, e.deployment)
		}
		if e.applied && x.has("prune") && !e.pruned {
			pruned = append(pruned, e)
			e.pruned, e.owed, e.rate = true, len(a.messages), 0
			e.live = e.live && !a.unanswered && !a.resetting
		}
	}
	contested := a.lagging // a request of an earlier apply may still arrive
	o := a.apply(dir, lists, x)
	if x.has("twice") && o == harness.OK {
		o = a.apply(dir, lists, x)
	}
	for _, e := range a.endpoints[first:] {
		e.group.configure(groupNumbers, o)
		e.live = o != harness.Unknown && !contested
		if e.live && o == harness.OK {
			a.inspectSubscription(e, own)
		}
		if x.has("redrive") {
			a.deadLetters(args{"group": e.group.name})
		}
	}
	if previous == "" || previous == a.deployment {
		return
	}
	if x.has("late") {
		a.publish(args{"count": "2", "deployment": previous})
		for _, e := range pruned {
			if e.deployment == previous && !contested && a.clock.atMost(began) < 15*time.Minute {
				e.owed = len(a.messages)
			}
		}
	}
	if x["handOver"] == "command" {
		a.handOver(previous)
	}
}

// handOver gives a deployment's messages and dead letters to the current one. The applications share their
// deployments' IDs, so the request names its own.
func (a *app) handOver(deployment string) {
	for _, g := range a.groups {
		g.redriven = true
	}
	a.call("POST /v1/deployments/"+deployment+"/hand-over?application="+a.topic, nil)
}

// discoverGroups records the groups that subscriptions have created.
func (a *app) discoverGroups() {
	for _, g := range a.groups {
		if g.pushed && !g.exists && !a.w.disturbed.Load() && a.call("GET "+a.groupPath(g)+"?rates=false", nil).Outcome == harness.OK {
			a.open(g)
		}
	}
}

// writeProject moves a subscription's trigger to a vercel.json, and returns the manifest's entry for that.
func (a *app) writeProject(dir string, subscription object, ofTrigger args) (entry object) {
	trigger := object{"type": wire.PushV2Beta, "topic": a.topic}
	entry = object{"file": filepath.Join(dir, "vercel.json"), "app": subscription["url"]}
	if group := subscription["consumerGroup"]; group == "b" {
		entry["keepGroups"] = object{routeGroup: group}
	} else if group != routeGroup {
		trigger["type"], trigger["consumer"] = wire.PushV1Beta, group
	}
	for name, value := range subscription {
		if ofTrigger.has(name) {
			trigger[name] = value
		} else if settings.Groups.Find(name) != nil {
			entry[name] = value
		}
	}
	a.w.writeJSON(filepath.Join(dir, "api/v.ts"), nil)
	a.w.writeJSON(filepath.Join(dir, "vercel.json"), object{"functions": object{"api/v.ts": object{"experimentalTriggers": []object{trigger}}}})
	return entry
}

func (w *world) writeJSON(path string, value any) {
	data, err := json.Marshal(value)
	w.Logf("  %s: %s", filepath.Base(path), data)
	w.check(cmp.Or(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)))
}

// apply applies a manifest. A failure may leave some of its changes.
func (a *app) apply(dir string, lists map[string][]object, x args) harness.Outcome {
	manifest, file, server := object{"source": a.topic}, filepath.Join(dir, "tercet.yaml"), a.client().Base
	for name, list := range lists {
		manifest[name] = list
	}
	if x["handOver"] == "manifest" {
		manifest["handOver"] = true
	}
	a.w.writeJSON(file, manifest)
	var (
		out string
		err error
	)
	a.unlocked(func() {
		out, err = a.w.cli(a.w.cells[0], fmt.Sprintf("apply -f %s --prune=%t --timeout 2s --server %s", file, x.has("prune"), server))
	})
	a.secrets = append(a.secrets, printedSecret.FindAllString(out, -1)...)
	if err == nil && !(a.w.hasCells() && (a.w.disturbed.Load() || strings.Contains(out, " cell"))) {
		return harness.OK
	}
	a.lagging = true
	a.w.disturbed.Store(true)
	if err == nil {
		return pending
	}
	return harness.Unknown
}

// inspectSubscription checks that a subscription has each setting that its entry or trigger gave.
func (a *app) inspectSubscription(e *endpoint, given args) {
	var list struct{ Subscriptions []object }
	decode(a.call("GET /v1/subscriptions?limit=1000", nil), &list)
	fields, _ := chosen(settings.Subscriptions(), given)
	for _, shown := range list.Subscriptions {
		if shown["topic"] != a.topic || shown["consumerGroup"] != e.group.name || shown["deploymentId"] != e.deployment {
			continue
		}
		for name, want := range fields {
			a.applies("setting", true)
			if !sameJSON(shown[name], want) {
				a.violate("setting", "the subscription of group %s shows %s %v, want %v", e.group.name, name, shown[name], want)
			}
		}
	}
}

// sameJSON reports whether two values have the same encoding, whatever the types of their numbers.
func sameJSON(a, b any) bool {
	x, _ := json.Marshal(a)
	y, _ := json.Marshal(b)
	return string(x) == string(y)
}
