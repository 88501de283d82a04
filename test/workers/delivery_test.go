package workers

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// Without a fault, each message is handled once, whichever deployment sent it.
func drain(r *rig) {
	r.intercept(func(q *request) {
		if wait, _ := strconv.Atoi(q.Header.Get(wire.HeaderWait)); q.op == opReceive && wait < 1 && q.Header.Get(wire.HeaderReceiveAhead) == "" {
			r.Error("a receive is no long poll")
		}
		if name := q.Header.Get("Tercet-Worker"); q.op == opReceive && !regexp.MustCompile(`^[\w.-]+/\d+$`).MatchString(name) {
			r.Errorf("the worker calls itself %q", name)
		}
		if id := q.Header.Get(wire.HeaderDeployment); id != "" {
			r.Errorf("%s is pinned to %s", q.URL, id)
		}
		q.forward()
	})
	const backlog, all = 20, 25
	l := r.keepLedger(0)
	for n := range backlog {
		r.publishMessage(api.Message{Body: []byte(payload(n)), Deployment: []string{"", "dpl_earlier"}[n%2]})
		l.sent(n)
	}
	worker, send := r.startWorker(settings{concurrency: 12}), r.startSender()
	for n := backlog; n < all; n++ {
		r.must(send(n))
		l.sent(n)
	}
	g := r.awaitEmpty()
	r.stop(worker)
	if repeats := l.check(r); repeats > 0 || g.Redelivered > 0 || g.Acknowledged != all {
		r.Errorf("%d repeats; %+v", repeats, g)
	}
}

// A worker uses all its handlers, and leases no message for which none is idle.
func concurrency(r *rig) {
	const limit, all = 3, 8
	r.setGroup(api.Settings{"maxDeliveries": 4}) // too few for a buffer
	for n := range all {
		r.publish(n)
	}
	r.startWorker(settings{concurrency: limit})
	var running []*call
	for finished := range all {
		for len(running) < min(limit, all-finished) {
			running = append(running, r.next())
		}
		g, err := r.admin.Group(r.Context(), r.topic, group)
		if err != nil || int(g.Delivered) != finished+len(running) {
			r.Fatalf("%d handlers have finished and %d run: %+v, %v", finished, len(running), g, err)
		}
		last := len(running) - 1 // the first ones are slow, and must not hold up the others
		running[last].succeed()
		r.awaitState(running[last].id, "acknowledged")
		running = running[:last]
	}
}

// A failed message is released with a growing delay, and its dead letter explains itself.
func failures(r *rig) {
	delays, skip := make(chan int, 100), make(chan struct{}, 1)
	r.intercept(func(q *request) {
		if q.op == opRelease {
			select {
			case <-skip:
				q.skipDelay()
			default:
			}
			delays <- q.seconds
		}
		q.forward()
	})
	cause := func(count int) string { return fmt.Sprintf("no stock in Łódź (%d)", count) }
	failRepeatedly := func(id string, wantDelays ...int) {
		for i, want := range wantDelays {
			skip <- struct{}{}
			r.expect(id, i+1).fail(cause(i+1) + "\n" + strings.Repeat("é", 2500))
			if got := await(r, "a release", delays); got < want-want/4 || got > want {
				r.Errorf("delivery %d is retried after %d s, want %d less up to a quarter", i+1, got, want)
			}
		}
	}
	r.setGroup(api.Settings{"maxDeliveries": 11, "park": true})
	worker := r.startWorker(settings{leaseSeconds: 30})
	id := r.publish(0)
	failRepeatedly(id, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300)
	if got := r.awaitState(id, "parked").LastError; !strings.Contains(got, cause(11)) || !strings.Contains(got, r.frame) {
		r.Errorf("the dead letter has the error %q, want %q and %q", got, cause(11), r.frame)
	}

	// The cause is also recorded if the message expires before its retry.
	r.setGroup(api.Settings{"maxDeliveries": 0, "park": false})
	id = r.publishMessage(api.Message{Body: []byte(payload(1)), Retention: 2 * time.Minute})
	failRepeatedly(id, 1, 2, 4, 8, 16, 32, 64)
	r.expect(id, 8).fail(cause(8))
	if got := r.awaitState(id, "waiting").LastError; !strings.Contains(got, cause(8)) {
		r.Errorf("near its expiry, the message has the error %q", got)
	}
	r.stop(worker)
}

// A body that is not JSON harms neither the worker nor the other messages of its receive.
func unparsableBody(r *rig) {
	const body = "{\"n\":\xff\x00"
	r.setGroup(api.Settings{"maxDeliveries": 1, "park": true})
	bad, good := r.publishMessage(api.Message{Body: []byte(body)}), r.publish(1)
	worker := r.startWorker(settings{concurrency: 2})
	calls := []*call{r.next()}
	if !r.parsesJSON {
		calls = append(calls, r.next())
	}
	for _, c := range calls {
		if string(c.body) == body {
			c.fail("invalid JSON")
		} else {
			c.succeed()
		}
	}
	r.awaitState(good, "acknowledged")
	if got := r.awaitState(bad, "parked").LastError; !strings.Contains(got, "JSON") {
		r.Errorf("the dead letter has the error %q", got)
	}
	r.complete(r.publish(2), 1)
	r.stop(worker)
}

// A preview's sender and worker use its topic, and leave production's alone.
func previewTopics(r *rig) {
	const variable, prefix = "TERCET_PREVIEW=fix/é_1", "preview__fix_2F_C3_A9_5F1__"
	r.publish(0)
	r.startWorker(settings{}, variable, "VERCEL_ENV=preview")
	r.must(r.startSender(variable, "VERCEL_ENV=preview", "CONTRACT_PREFIX="+prefix)(1))
	c := r.next()
	c.succeed()
	if t, err := r.admin.Topic(r.Context(), r.topic); err != nil || t.Groups != 0 || t.Published != 1 || c.number() != 1 {
		r.Fatalf("the preview got %s; production has %+v, %v", c.body, t, err)
	}
	r.topic = prefix + r.topic
	r.awaitState(c.id, "acknowledged")
}

// Where the platform marks a preview, a worker needs a name for it, or its own cluster.
func unnamedPreview(r *rig) {
	id := r.publish(0)
	for _, sign := range []string{"VERCEL_ENV=preview", "CONTEXT=deploy-preview", "CONTEXT=branch-deploy", "IS_PULL_REQUEST=true",
		"RAILWAY_ENVIRONMENT_NAME=shop-pr-12", "RAILWAY_ENVIRONMENT_NAME=pr-12", "HEROKU_PR_NUMBER=12"} {
		worker := r.startWorker(settings{}, sign)
		if code, err := worker.WaitExit(patience); code <= 0 || !strings.Contains(worker.Log(), "set TERCET_PREVIEW") {
			r.Errorf("with %s: exit code %d, %v; want a failure that names TERCET_PREVIEW", sign, code, err)
		}
	}
	if out := r.sendOnce("VERCEL_ENV=preview"); !strings.Contains(out, "set TERCET_PREVIEW") {
		r.Errorf("a send: %q; want a failure that names TERCET_PREVIEW", out)
	}
	if topic, err := r.admin.Topic(r.Context(), r.topic); err != nil || topic.Stored != 1 {
		r.Errorf("after the send: %+v, %v", topic, err)
	}
	r.startWorker(settings{}, "VERCEL_ENV=preview", "TERCET_OWN_CLUSTER=true")
	r.expect(id, 1) // which keeps its only slot
	r.startWorker(settings{}, "RAILWAY_ENVIRONMENT_NAME=production", "HEROKU_PR_NUMBER=")
	r.expect(r.publish(1), 1).succeed()
}

// A rejected token or name ends a worker, which says why.
func rejected(r *rig) {
	cases := map[string]string{
		"TERCET_TOKEN=wrong":           "token",
		"TERCET_TOKEN=" + publishToken: "token",
		"CONTRACT_GROUP=no such name":  "name",
		"TERCET_PREVIEW=two words":     "preview",
	}
	if !r.previewByOption {
		cases["TERCET_PREVIEW="] = "preview"
	}
	for variable, want := range cases {
		worker := r.startWorker(settings{}, variable)
		if code, err := worker.WaitExit(patience); code <= 0 || !strings.Contains(strings.ToLower(worker.Log()), want) {
			r.Errorf("with %s: exit code %d, %v; want a failure that mentions the %s", variable, code, err, want)
		}
	}
	if err := r.startSender("TERCET_TOKEN=wrong")(0); err == nil || !strings.Contains(strings.ToLower(err.Error()), "token") {
		r.Errorf("a send with a wrong token: %v", err)
	}
}

// A final error makes a dead letter at once. A group without dead letters retries the message instead of dropping it.
func finalError(r *rig) {
	id := r.publish(0)
	r.setGroup(api.Settings{"park": false})
	r.startWorker(settings{})
	r.expect(id, 1).fail("final: too early")
	second := r.expect(id, 2)
	r.setGroup(api.Settings{"park": nil})
	second.fail("final: no such order")
	if got := r.awaitState(id, "parked"); got.Deliveries != 2 || !strings.Contains(got.LastError, "no such order") {
		r.Errorf("%+v", got)
	}
}
