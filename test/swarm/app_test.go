package swarm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
	"tercet.dev/tercet/test/harness"
)

// An app is the clients and the operator of one topic. It holds the model's lock during a step,
// except while it waits for a node.
type app struct {
	*model
	w *world
	// steps wait for the next round.
	steps []step
	// via chooses the node of the current step.
	via       int
	endpoints []*endpoint
	tokens    []*token
	jobs      []jobs
	keys      []*key
	// failedPush is the last one that awaitRelease has not checked.
	failedPush *failedPush
	// watched numbers the key of WATCH, which changes only after an unknown outcome.
	watched int
	// deployment is that of the last rollout, which the SDK puts on each message.
	deployment string
	// handsOver is set once a deployment may get the messages of the other.
	handsOver bool
	// secrets are those that apply has printed.
	secrets []string
	// spotChecked is the number of messages at the last spotCheck.
	spotChecked int
	// scheduled is when it got its schedule, and streamed when it was last read with XREAD.
	scheduled, streamed *instant
	// routes has the cells that the topic may have been moved to, and "all" if it may have been spread.
	routes map[string]bool
	// failing is set if it has a schedule whose ticks are refused, and lossy if a group reports losses.
	failing, lossy bool
	// auditing makes all endpoints succeed.
	auditing bool
}

const (
	lease          = 60 * time.Second
	postponement   = 7200
	requestTimeout = 12 * time.Second
	// stepBytesMax bounds the payloads of one step.
	stepBytesMax = 6 << 20
)

func (a *app) unlocked(f func()) {
	a.mu.Unlock()
	defer a.mu.Lock()
	f()
}

func (a *app) client() *harness.Client { return a.w.reachable(a.via).client }

// call sends a request such as "POST /v1/tokens" with a JSON body, unless that is nil.
func (w *world) call(c *harness.Client, request string, body any) harness.Answer {
	ctx, cancel := context.WithTimeout(w.Context(), requestTimeout)
	defer cancel()
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body)
	}
	method, path, _ := strings.Cut(request, " ")
	answer := c.Do(ctx, method, path, map[string]string{"Content-Type": "application/json"}, bytes.NewReader(data))
	w.Logf("  %.70s %.300s: %s %d %s %.600s", request, data, answer.Outcome, answer.Status,
		answer.Header.Values(pendingCells), bytes.TrimSpace(answer.Body))
	return answer
}

func (a *app) call(request string, body any) (answer harness.Answer) {
	c := a.client()
	a.unlocked(func() { answer = a.w.call(c, request, body) })
	return answer
}

// change is call for a request that changes a topic or group in all cells.
func (a *app) change(request string, body any) harness.Answer {
	answer := a.call(request, body)
	if answer.Outcome == harness.OK && a.w.mayServe(answer.Header.Get(pendingCells)) {
		answer.Outcome = pending
	}
	if answer.Outcome == pending || answer.Outcome == harness.Unknown {
		a.lagging = true
		a.resetting = a.resetting || !strings.HasPrefix(request, "PATCH") && !strings.HasPrefix(request, "PUT")
		a.w.disturbed.Store(true)
	}
	return answer
}

func (a *app) open(g *group) {
	g.late = g.late || !g.exists && a.w.hasCells() && a.w.disturbed.Load()
	a.model.open(g)
}

const pendingCells = cellhttp.HeaderPending

type object = map[string]any

// decode reports whether the request succeeded and its response fits out.
func decode(a harness.Answer, out any) bool {
	return a.Outcome == harness.OK && json.Unmarshal(a.Body, out) == nil
}

func (a *app) path() string              { return "/v1/topics/" + a.topic }
func (a *app) groupPath(g *group) string { return a.path() + "/groups/" + g.name }

// count returns the number of messages of a step.
func count(x args) int { return max(1, min(x.int("count"), stepBytesMax/max(1, x.int("size")))) }

// toPublish is count, but small once the topic has many messages: draining them would only cost time.
func (a *app) toPublish(x args) int {
	size := 0
	for _, m := range a.messages {
		size += m.size
	}
	if len(a.messages) > 80 || size > stepBytesMax {
		return 1
	}
	return count(x)
}

func nonEmpty(h map[string]string) map[string]string {
	maps.DeleteFunc(h, func(_, value string) bool { return value == "" })
	return h
}

func headers(m *message, x args) map[string]string {
	first := ""
	if x["once"] == "generated" {
		first = "true"
	}
	return nonEmpty(map[string]string{
		"Tercet-Key": m.key, wire.HeaderPriority: x["priority"], "Vqs-Experimental-Concurrency-Key": m.coalesce, "Vqs-Idempotency-Key": m.once,
		"Vqs-Deployment-Id": m.deployment, "Vqs-Delay-Seconds": x["delay"], "Vqs-Retention-Seconds": x["retention"],
		"Vqs-Hold-Consumer-Group": x["hold"], "Tercet-Durability": x["durability"], cellhttp.HeaderFirstAttempt: first,
	})
}

// publisher returns the client for a publish, which a neighbouring region takes too.
func (a *app) publisher() *harness.Client {
	if n := a.w.neighbour(); n != nil && n.Alive() && (a.via%2 == 1 || !a.w.reachable(a.via).Alive()) {
		c := *n.client
		c.Base += "/regions/iad1"
		return &c
	}
	return a.client()
}

func (a *app) publish(x args) {
	x = a.asSent(x)
	for range a.toPublish(x) {
		if !a.publishOne(x) {
			return
		}
	}
}

// asSent adapts the arguments of a publish to the installation.
func (a *app) asSent(x args) args {
	sent := args{"deployment": a.deployment}
	maps.Copy(sent, x)
	if !a.mayPrioritize() && len(a.messages)%5 > 0 { // a few are refused
		delete(sent, "priority")
	}
	if x.has("delay") {
		sent["delay"] = fmt.Sprint(a.w.span(x.int("delay")))
	}
	return sent
}

func (a *app) publishOne(x args) (ok bool) {
	m, c := a.add(x, limits.RetentionDefault), a.publisher()
	var p harness.Published
	a.unlocked(func() { p = c.Publish(a.w.Context(), a.topic, a.body(m), headers(m, x)) })
	a.w.Logf("  %s: message %d: %v", a.topic, m.number, p.Answer)
	if p.Status == http.StatusAccepted {
		p.Outcome = harness.OK
	}
	a.published(m, p.Outcome, p.ID)
	if x.has("hold") && p.Outcome != harness.No {
		g := a.group(x["hold"])
		g.fate(m).deliveries++
		g.fate(m).holds++
		var sent struct{ Hold wire.Hold }
		if decode(p.Answer, &sent) && sent.Hold.Status == "held" {
			a.settle(g, m, sent.Hold.ReceiptHandle, []string{"ack", "abandon", "release"}[m.number%3])
		}
	}
	a.lookUpDuplicate(m)
	return p.Outcome == harness.OK
}

// send publishes with the CLI, which retries under an idempotency key of its own.
func (a *app) send(args) {
	m, server := a.add(nil, limits.RetentionDefault), a.client().Base
	var (
		out  string
		err  error
		sent struct{ MessageID string }
	)
	a.unlocked(func() {
		out, err = a.w.cli(a.w.cells[0], fmt.Sprintf("send %s %s -o json --timeout 2s --content-type application/octet-stream --server %s",
			a.topic, a.body(m), server))
	})
	if err == nil && json.Unmarshal([]byte(out), &sent) == nil {
		a.published(m, harness.OK, sent.MessageID)
		return
	}
	a.published(m, harness.Unknown, "")
}

// traffic is what an application goes on doing while its operator works. During an accident it
// reaches every cell.
func (a *app) traffic(via int) {
	for i, c := range a.w.cells {
		a.via = via + i*len(c.nodes)
		a.publish(nil)
		if a.messages[len(a.messages)-1].stored() {
			a.poll(args{"count": "10", "then": "ack-all"})
		}
		if !a.w.disturbed.Load() {
			return
		}
	}
}

func (a *app) batch(x args) {
	var (
		messages []*message
		bodies   [][]byte
		results  []harness.BatchResult
		answer   harness.Answer
	)
	x = a.asSent(x)
	for range a.toPublish(x) {
		m := a.add(x, limits.RetentionDefault)
		messages, bodies = append(messages, m), append(bodies, a.body(m))
	}
	c := a.publisher()
	a.unlocked(func() {
		results, answer = c.BatchWith(a.w.Context(), a.topic, bodies, func(i int) map[string]string { return headers(messages[i], x) })
	})
	a.w.Logf("  %s: messages from %d: %v", a.topic, messages[0].number, answer)
	a.applies("batch", answer.Outcome == harness.OK)
	for i, m := range messages {
		switch {
		case answer.Outcome != harness.OK:
			a.published(m, answer.Outcome, "")
		case len(results) != len(messages):
			a.violate("batch", "%d results for %d messages", len(results), len(messages))
		case results[i].Status != "failed":
			a.published(m, harness.OK, results[i].MessageID)
		case results[i].StatusCode < http.StatusInternalServerError:
			a.published(m, harness.No, "")
		default:
			a.published(m, harness.Unknown, "")
		}
	}
}

func (a *app) receive(x args) { a.poll(x) }

// consume is a worker on the SDK, whose handler fails on every third message. It receives again when
// its short leases have ended. It gets a backlog first, and perhaps a limit which that reaches.
func (a *app) consume(x args) {
	backlog := args{"count": x["count"]}
	if name, value, ok := strings.Cut(x["under"], ":"); ok && !a.w.isGateway() {
		limit := args{"group": x["group"], name: value}
		if name == "maxDeliveries" && x["group"] == "c" { // its abandoned messages cause notices
			limit["deadLetterTopic"] = "1"
		}
		a.configureGroup(limit)
		if name == "ordered" || name == "keyConcurrency" {
			backlog["key"] = "k1"
		}
	}
	a.publish(backlog)
	for turn := range max(1, x.int("turns")) {
		if n, _ := a.poll(args{"group": x["group"], "count": "10", "then": "sdk", "lease": "1", "wait": fmt.Sprint(min(turn, 1) * 2)}); n == 0 {
			break
		}
	}
	if g := a.group(x["group"]); g.exists && !a.w.isGateway() && !a.w.disturbed.Load() {
		a.auditTimeline(g)
	}
}

// poll receives once, settles the messages, and returns their number.
func (a *app) poll(x args) (n int, ok bool) {
	g, c, began := a.group(x["group"]), a.client(), a.clock.now()
	r := harness.Receive{
		Topic: a.topic, Group: g.name, Max: count(x), Multipart: x.has("multipart"),
		Visibility: seconds(a.w.span(cmp.Or(x.int("lease"), int(lease.Seconds())))),
		Header:     nonEmpty(map[string]string{"Vqs-Deployment-Id": x["deployment"]}),
	}
	if x.has("byID") && len(a.messages) > 0 {
		r.ID = a.messages[max(0, len(a.messages)-r.Max)].id
	} else {
		r.Wait = seconds(x.int("wait"))
	}
	var (
		deliveries []harness.Delivery
		answer     harness.Answer
	)
	a.unlocked(func() { deliveries, answer = c.Receive(a.w.Context(), r) })
	if answer.Outcome != harness.OK {
		a.w.Logf("  %s: receive: %v", a.topic, answer)
	}
	slow := a.clock.now().real-began.real > r.Wait+time.Second
	// A reply can also be lost behind a gateway while the client's receive succeeds, or between cells in a
	// group without maxDeliveries. That lease counts if the group gets the limit later.
	silent := a.w.isGateway() || a.w.hasCells() && g.config.limit("maxDeliveries") == 0
	if answer.Outcome == harness.Unknown || silent && (a.w.disturbed.Load() || slow) {
		g.unseen++
	}
	if answer.Outcome == harness.OK && r.ID == "" {
		a.polled(g, began, x["deployment"])
	}
	if answer.Outcome != harness.OK || len(deliveries) == 0 {
		return 0, answer.Outcome == harness.OK
	}
	a.open(g)
	messages := make([]*message, len(deliveries))
	for i, d := range deliveries {
		pin := x["deployment"]
		if r.ID != "" && g.pushed && strings.HasSuffix(d.Receipt, wire.HandedOver) {
			pin = "" // it took a push's lease over, and any deployment may be behind a subscription's URL
		}
		messages[i] = a.delivered(g, d.Body, pin)
		if messages[i] == nil {
			return 0, true
		}
		a.leased(g, messages[i], began, r.Visibility)
		if r.ID != "" && g.pushed {
			a.tookByID(g, messages[i], d)
		}
		a.placed(g, messages[i], i, d.Count)
		a.attempted(g, messages[i])
	}
	for i, d := range deliveries {
		f := g.fate(messages[i])
		if i == 0 && f.deliveredAs == d.ID && !g.restarted && !a.auditing { // a restored cell can issue a receipt again
			a.settleLate(g, messages[i], f.receipt)
		}
		f.receipt, f.deliveredAs = d.Receipt, d.ID
	}
	if x["then"] == "ack-all" && !slices.ContainsFunc(messages, func(m *message) bool { return m.coalesce != "" }) {
		a.acknowledgeAll(g, messages, deliveries)
		return len(deliveries), true
	}
	for i, d := range deliveries {
		if x["then"] == "sdk" && messages[i].number%3 == 0 { // the SDK abandons a batch at its first error
			break
		}
		if answer := a.settle(g, messages[i], d.Receipt, x["then"]); answer.Outcome == harness.Unknown || answer.Status >= http.StatusTooManyRequests {
			break
		}
	}
	return len(deliveries), true
}

func (a *app) acknowledgeAll(g *group, messages []*message, deliveries []harness.Delivery) {
	var leases wire.Leases
	for _, d := range deliveries {
		leases.ReceiptHandles = append(leases.ReceiptHandles, d.Receipt)
	}
	answer := a.call(fmt.Sprintf("POST /api/v3/topic/%s/consumer/%s/acknowledge", a.topic, g.name), leases)
	var settled wire.Settled
	if answer.Outcome == harness.OK && (!decode(answer, &settled) || len(settled.Failed) > 0) {
		answer.Outcome = harness.Unknown
	}
	for _, m := range messages {
		a.acknowledged(g, m, answer.Outcome)
	}
}

func (a *app) settle(g *group, m *message, receipt, how string) (answer harness.Answer) {
	f, path := g.fate(m), a.leasePath(g, receipt)
	switch how {
	case "ack", "ack-all", "sdk":
		answer = a.call("DELETE "+path, nil)
		if answer.Code == "concurrency_coalesced_pending" { // the handler has run again
			c := *a.client()
			c.Header = c.Header.Clone()
			c.Header.Set("Vqs-Experimental-If-Coalesced", answer.Header.Get("Vqs-Experimental-Coalesced"))
			a.unlocked(func() { answer = a.w.call(&c, "DELETE "+path, nil) })
		}
		a.acknowledged(g, m, answer.Outcome)
	case "release":
		f.lease = 0
		answer = a.call("PATCH "+path, object{"release": true, "visibilityTimeoutSeconds": 0})
	case "reject":
		answer = a.reject(g, m, receipt)
	case "postpone":
		f.lease = 0
		answer = a.call("PATCH "+path, object{"release": true, "visibilityTimeoutSeconds": a.w.span(postponement)})
	case "snooze-key":
		answer = a.releaseUncounted(g, m, receipt, wire.HeaderSnooze, "key", object{"visibilityTimeoutSeconds": 1, "reason": "429"})
	case "return":
		answer = a.releaseUncounted(g, m, receipt, wire.HeaderUnstarted, "1", object{"visibilityTimeoutSeconds": 0})
	case "extend":
		answer = a.extend(g, m, receipt, a.w.span(600))
	}
	return answer
}

// releaseUncounted ends a lease with a header that keeps its delivery from counting.
func (a *app) releaseUncounted(g *group, m *message, receipt, header, value string, body object) (answer harness.Answer) {
	g.fate(m).lease, g.fate(m).snoozed = 0, true
	c := *a.client()
	c.Header = c.Header.Clone()
	c.Header.Set(header, value)
	body["release"] = true
	a.unlocked(func() { answer = a.w.call(&c, "PATCH "+a.leasePath(g, receipt), body) })
	return answer
}

// schedule ticks every hour into a topic of its own. Putting it again must change nothing. With
// full, it is another schedule, whose topic has no room.
func (a *app) schedule(x args) {
	if name := a.topic + "-full"; x.has("full") {
		a.failing = a.failing || a.call("PUT /v1/topics/"+name, object{"messageBytesMax": 1024}).Outcome == harness.OK &&
			a.call("PUT /v1/schedules/"+name, object{
				"topic": name, "cron": "@hourly", "missed": "skip", "body": strings.Repeat("x", 2000),
			}).Outcome == harness.OK
		return
	}
	answer := a.call("PUT /v1/schedules/"+a.topic, object{
		"topic": a.topic + "-ticks", "cron": "@hourly", "missed": "all", "retentionSeconds": limits.VercelRetentionMax.Seconds(),
	})
	if answer.Outcome == harness.OK {
		a.scheduled = cmp.Or(a.scheduled, new(a.clock.now()))
	}
}
