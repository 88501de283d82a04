package clientcmd

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

// A site is a node and an application. Its handlers succeed, except under /broken.
type site struct {
	terminal
	app string
}

func newSite(t *testing.T) site {
	c := wholeNode(t)
	return site{c, serveApp(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/broken") {
			w.WriteHeader(http.StatusInternalServerError)
		} else {
			c.acknowledge(w, r)
		}
	})}
}

// entry returns a vercel entry whose routes all take the topic orders.
func (s site) entry(host, deployment string, routes ...string) string {
	var functions []string
	for _, route := range routes {
		functions = append(functions, `"api/`+route+`.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "orders"}]}`)
	}
	file := clitest.File(s.t, `{"functions": {`+strings.Join(functions, ",")+`}}`)
	return fmt.Sprintf("- file: %s\n  app: %s/%s\n  deploymentId: %s\n  maxDeliveries: 1\n  park: true\n", file, s.app, host, deployment)
}

func (s site) manifest(host, deployment string, routes ...string) string {
	return "source: shop\nvercel:\n" + s.entry(host, deployment, routes...)
}

func ofBranch(manifest string) string {
	return strings.Replace(manifest, "source: shop", "source: branch", 1)
}

// order sends a message, and waits for its pushes.
func (s site) order(flags string) {
	s.must(strings.Fields("send orders m " + flags)...)
	s.passMinutes(0)
}

// passes applies a manifest that deserves no warning.
func (s site) passes(manifest string, wants ...string) {
	s.t.Helper()
	if said := s.apply(manifest, "--prune", true, wants...); strings.Contains(said, "WARNING") {
		s.t.Errorf("%s\n%s", manifest, said)
	}
	s.passMinutes(0)
}

// declared describes what manifests have set. It leaves out counts and whatever is retiring, which change in the background.
func (s site) declared() (state string) {
	var all struct {
		wire.Subscriptions
		wire.Deployments
	}
	for _, path := range []string{"/v1/subscriptions", "/v1/deployments"} {
		_, body := s.request("GET", path, "")
		if err := json.Unmarshal([]byte(body), &all); err != nil {
			s.t.Fatal(err)
		}
	}
	for _, sub := range all.Subscriptions.Subscriptions {
		if !sub.Retiring {
			state += fmt.Sprintln(sub.ID, sub.Topic, sub.ConsumerGroup, sub.DeploymentID, sub.URL)
		}
	}
	for _, d := range all.Deployments.Deployments {
		if d.State == wire.DeploymentActive {
			state += fmt.Sprintln(d.DeploymentID, d.Application)
		}
	}
	return state
}

// refuses checks that a manifest exits 4 and changes nothing, and that it only warns with strict: false.
func (s site) refuses(manifest string, wants ...string) {
	s.t.Helper()
	before := s.declared()
	code, out, stderr := s.pipe(manifest, "apply", "-f", "-", "--prune")
	if after := s.declared(); code != cli.ExitPrecondition || after != before {
		s.t.Fatalf("%s\nexit %d: %s%s\nbefore:\n%safter:\n%s", manifest, code, out, stderr, before, after)
	}
	s.apply(manifest, "--prune --dry-run", false, append(wants, "REFUSED", "--force")...)
	s.apply(manifest+"\nstrict: false", "--prune --dry-run", true, append(wants, "WARNING")...)
}

func TestPlanPassesOrdinaryChanges(t *testing.T) {
	t.Run("one URL", func(t *testing.T) {
		s := newSite(t)
		s.order("")
		s.passes(s.manifest("a", "null", "orders"))
		s.passes(s.manifest("a", "null", "orders", "audit"), "starts with 1 stored message")
		s.passes(s.manifest("a", "null", "orders"))
		s.passes(s.manifest("b", "null", "orders", "mail"))
	})
	t.Run("pinned", func(t *testing.T) {
		s := newSite(t)
		for _, release := range []string{"d1 orders", "d2 orders audit", "d3 billing", "d2 orders audit", "d1 orders"} {
			words := strings.Fields(release)
			s.passes(s.manifest(words[0], words[0], words[1:]...))
			s.order("--deployment " + words[0])
			s.order("--delay 1h --deployment " + words[0])
		}
		s.prints("subscription drain d2", "keep d2 running")
	})
}

func TestPlanOfARenamedRoute(t *testing.T) {
	s := newSite(t)
	original, renamed := s.manifest("a", "null", "orders"), s.manifest("a", "null", "billing")
	const keep, keepBack = "keepGroups: {api/billing.js: api/orders.js}", "keepGroups: {api/orders.js: api/billing.js}"
	s.passes(original)
	s.order("")
	s.order("")
	s.refuses(renamed, "stdin:3: ", "runs 2 stored messages again", keep)
	s.apply(renamed+"  start: end", "--prune --dry-run", true)
	s.apply(s.manifest("b", "null", "billing"), "--dry-run", false, "can run twice")
	s.apply(renamed, "--force", true, "runs 2 stored messages again", "apply with --prune")
	s.prints("doctor", "lacks the route")
	s.passes(renamed)
	s.order("")
	s.refuses(original, "runs 1 stored message again", keepBack, "tercet group seek orders api/orders.js --at end")
	s.refuses(renamed+"  "+keep, "runs 1 stored message again", "remove api/billing.js from keepGroups")
	s.passes(original + "  " + keepBack)
	s.must("group", "seek", "orders", "api/orders.js", "--at", "end")
	s.passes(original)
	s.awaitGroup("orders", "api_Sorders_Djs", func(g wire.Group) bool { return g.Delivered == 2 && g.Ready == 0 })
}

func TestPlanCountsALargeTopicInPages(t *testing.T) {
	s := newSite(t)
	s.pipe(strings.Repeat("1\n", 10_500), "send", "orders", "--jsonl")
	s.passes(s.manifest("a", "null", "orders") + "  start: end")
	s.refuses(s.manifest("a", "null", "billing"), "runs 10500 stored messages again")
}

func TestPlanOfARemovedRoute(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "null", "orders"))
	s.apply(s.manifest("a", "null"), "--prune --dry-run", true, `no subscription will take new messages in topic "orders"`)
	s.order("--delay 1h")
	s.refuses(s.manifest("a", "null"), "their subscription is deleted: 1 delayed")
}

func TestPlanOfAPollingGroup(t *testing.T) {
	s := newSite(t)
	s.must("group", "create", "jobs", "worker")
	s.passes(s.manifest("a", "d1", "orders"))
	s.must("send", "jobs", "m", "--deployment", "d1")
	s.apply(s.manifest("b", "d2", "orders")+"handOver: true", "--prune", true, "WARNING: d1 waits for the consumers", "keep d1 running")
	newJob(t, s.url).run(0, "subscription hand-over d1", "WARNING: d1 waits for the consumers", "keep d1 running")
	s.fails(cli.ExitPrecondition, "subscription", "drain", "d1")
	s.must("receive", "jobs", "--group", "worker", "--ack")
	s.must("subscription", "drain", "d1")
}

func TestPlanOfARedrive(t *testing.T) {
	s := newSite(t)
	const redrive = "parked redrive orders api_Sorders_Djs --all --dry-run"
	s.passes(s.manifest("broken", "d1", "orders"))
	s.order("--deployment d1")
	s.passes(s.manifest("b", "d2", "orders"), "keep d1 running")
	s.prints(redrive, "go to the pruned code of d1")
	s.prints("subscription drain d1", "`tercet parked list orders api/orders.js --server ")
	for _, command := range []string{redrive, "doctor", "subscription drain d1"} {
		s.prints(command, "`tercet subscription hand-over d1 --server ")
	}
	s.apply(s.manifest("b", "null", "billing"), "--prune", true)
	s.passMinutes(0)
	s.apply(s.manifest("b", "null", "orders"), "--prune", true)
	for range 2 { // the dead letter outlives its message
		s.prints("subscription hand-over d1 --dry-run", "can run 1 dead letter again")
		s.prints(redrive, "can run 1 dead letter again, after group api/billing.js")
		s.passMinutes(1500)
	}
}

func TestPlanOfTwoApplications(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "null", "orders"))
	s.apply(ofBranch(s.manifest("b", "b1", "billing")), "--dry-run", true, "WARNING", "both run the messages of b1", "prefix")
	s.apply(ofBranch(s.manifest("b", "null", "orders")), "--take-over", false, "REFUSED", `"shop" loses group`)
	s.apply(ofBranch(s.manifest("b", "null", "orders")), "", false, "keepGroups: {api/orders.js: NAME}", "--take-over")
	s.apply(ofBranch(s.manifest("a", "null", "orders")), "--dry-run --take-over", true) // a renamed source
	shared := ofBranch(s.manifest("b", "b1", "orders"))
	s.refuses(shared, "share group api/orders.js", "TERCET_PREVIEW", "keepGroups")
	s.apply(shared, "--force", true)
	s.apply(s.manifest("a", "null", "orders"), "", true, "share group")
	s.prints("doctor", "share group")
}

func TestPlanOfASchedule(t *testing.T) {
	s := newSite(t)
	const schedule = "schedules: [{name: daily, topic: orders, cron: '@daily', deploymentId: %s}]"
	s.passes(s.manifest("a", "d1", "orders") + fmt.Sprintf(schedule, "d1"))
	next := s.manifest("b", "d2", "orders")
	s.refuses(next+fmt.Sprintf(schedule, "d1"), `ticks of schedule "daily"`, "deploymentId: d2")
	s.passes(next + fmt.Sprintf(schedule, "d2"))
	s.prints("schedule create own --topic orders --cron @daily", "deploymentId: d2")
	s.prints("schedule create own --topic orders --cron @daily --deployment d2", "")
	s.refuses(s.manifest("c", "d3", "orders"), `ticks of schedule "own"`)
	s.apply(s.manifest("c", "d3", "orders"), "--prune --force", true)
	s.prints("subscription drain d2", `ticks of schedule "own"`)
	s.passMinutes(20)
	s.prints("doctor", `ticks of schedule "own"`)
}

func TestPlanOfPinning(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "null", "orders"))
	s.order("")
	s.apply(s.manifest("b", "d1", "orders"), "--prune", true, "without a subscribed deployment", "keep it running")
	s.order("--deployment d1")
	s.apply(s.manifest("b", "null", "orders"), "--prune --dry-run", true)
	s.apply(s.manifest("c", "d2", "billing"), "--prune", true)
	s.order("--deployment d2")
	s.order("--deployment d1 --delay 1h")
	s.refuses(s.manifest("c", "null", "billing"), "runs 3 stored messages again", "keep the deploymentId")
}

func TestPlanOfAReusedURL(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "d1", "orders"))
	s.order("--deployment d1 --delay 1h")
	const keep = "keepGroups: {api/billing.js: api/orders.js}"
	s.refuses(s.manifest("a", "d2", "billing"), "lacks the route: 1 delayed", keep)
	s.refuses(s.manifest("a", "d2"), "lacks the route: 1 delayed")
	s.passes(s.manifest("a", "d2", "billing") + "  " + keep)
	s.passes(s.manifest("b", "d3", "orders"), "d2 still gets the messages of d1")
	s.prints("subscription drain d2", "keep d2 running until its requests have ended and `tercet subscription drain d1 --server ")
}

func TestPlanOfSeveralServices(t *testing.T) {
	s := newSite(t)
	s.apply(s.manifest("web", "w1")+s.entry("worker", "k1", "orders"), "", true, `of w1 in topic "orders", whose route is pinned to k1`)
	s.apply(s.manifest("worker2", "k2", "orders")+s.entry("web2", "w2", "orders")+"handOver: true", "--prune", true,
		"w2 gets the messages of k1")
}

func TestPlanKeepsAChangedSecretForADay(t *testing.T) {
	signatures := make(chan string, 1)
	s := site{wholeNode(t), serveApp(t, func(_ http.ResponseWriter, r *http.Request) { signatures <- r.Header.Get("Webhook-Signature") })}
	manifest := func(letter string) string {
		return s.manifest("a", "null", "orders") + "  secret: whsec_" + base64.StdEncoding.EncodeToString([]byte(strings.Repeat(letter, 24)))
	}
	s.passes(manifest("a"))
	s.apply(manifest("b"), "", true, "also signed with the old one")
	s.passes(manifest("b"), "1 unchanged")
	s.must("send", "orders", "m")
	if got := <-signatures; strings.Count(got, "v1,") != 2 {
		t.Errorf("the signatures are %q", got)
	}
}

func TestPruneKeepsTheSubscriptionOfARenamedListOfTriggers(t *testing.T) {
	s := newSite(t)
	manifest := func(lists ...string) string {
		for i, list := range lists {
			lists[i] = `"` + list + `": [{"type": "queue/v2beta", "topic": "orders"}]`
		}
		file := clitest.File(t, `{"functions": {"api/orders.js": {`+strings.Join(lists, ", ")+`}}}`)
		return "source: shop\nvercel: [{app: 'https://app.example.com', file: '" + file + "'}]"
	}
	s.apply(manifest("experimentalTriggers"), "--prune", true, "1 created")
	s.apply(manifest("triggers"), "--prune", true, "0 deleted, 1 unchanged")
	s.apply(manifest("triggers", "experimentalTriggers"), "--prune", true, "0 deleted, 1 unchanged")
	s.apply(manifest("queueTriggers"), "--prune", false, "is ignored", "nothing was changed")
	s.apply(manifest("queueTriggers"), "--prune --force", true, "1 deleted")
}

func TestPlanThatIsMissingWarnsAndProceeds(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "null", "orders"))
	s.order("")
	node, _ := url.Parse(s.url)
	s.url = serveApp(t, func(w http.ResponseWriter, r *http.Request) {
		r.URL.Path, r.Close = strings.Replace(r.URL.Path, "/plan", "/unknown", 1), true
		httputil.NewSingleHostReverseProxy(node).ServeHTTP(w, r)
	})
	if said := s.apply(s.manifest("a", "null", "orders", "audit"), "--prune --dry-run", true); strings.Contains(said, "keepGroups") {
		t.Errorf("an added route is reported as renamed:\n%s", said)
	}
	s.must("group", "pause", "orders", "api/orders.js")
	s.must("send", "orders", "m")
	s.apply(s.manifest("a", "null", "billing"), "--prune", false, "the plan is incomplete", "nothing was changed")
	s.apply(s.manifest("a", "null", "billing"), "--prune --force", true, "the plan is incomplete", "1 created", "leaves behind",
		"keepGroups: {api/billing.js: api/orders.js}")
	s.prints("schedule create own --topic orders --cron @daily", "the plan is incomplete")
}

func TestPlanWithAFailedRead(t *testing.T) {
	s := newSite(t)
	node, _ := url.Parse(s.url)
	s.url = serveApp(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/plan" {
			fmt.Fprint(w, `{"findings": [{"kind": "unhandled", "severity": "error", "message": "no ticks"}, {"kind": "incomplete"}]}`)
			return
		}
		r.Close = true
		httputil.NewSingleHostReverseProxy(node).ServeHTTP(w, r)
	})
	s.apply(s.manifest("a", "null", "orders"), "--prune", false, "REFUSED: no ticks")
}

func TestPlanOfTwoApplicationsWithOneSource(t *testing.T) {
	s, other := newSite(t), serveApp(t, http.NotFound)
	manifest := func(topic, group, app, letter string) string {
		return fmt.Sprintf("source: web\nsubscriptions: [{topic: %q, consumerGroup: %s, url: %q, secret: whsec_%s}]",
			topic, group, app, strings.Repeat(letter, 32))
	}
	s.passes(manifest("orders", "g", s.app, "a"))
	s.refuses(manifest("mail", "g", other, "a"), "none of its topics", "`source`")
	s.refuses(manifest("orders", "g", other, "a"), "group g moves from", "TERCET_PREVIEW", "`source`")
	s.refuses(manifest("orders", "h", other, "b"), "group g moves from")
	s.apply(manifest("mail", "g", s.app, "a"), "--dry-run", true)
	s.apply(manifest("order*", "g", s.app, "a"), "--prune --dry-run", true)
	s.apply(manifest("orders", "g", other, "a"), "--prune --force", true)
	s.apply(manifest("orders", "g", other+"/moved", "b"), "--prune", true)

	branch := newJob(t, s.url).with("TERCET_PREVIEW", "pr-1")
	branch.run(0, "apply --prune -f "+clitest.File(t, manifest("orders", "g", s.app, "c")))
	branch.run(0, "apply --prune -f "+clitest.File(t, manifest("orders", "g", other, "d")))
}

func TestPlanOfTwoWorkersWithOneSource(t *testing.T) {
	s := newSite(t)
	groups := func(topic string) string { return "source: worker\ngroups: [{topic: " + topic + ", name: g}]\n" }
	schedule := func(name, topic string) string {
		return "schedules: [{name: " + name + ", topic: " + topic + ", cron: '@yearly'}]"
	}
	s.passes(groups("orders") + schedule("daily", "orders"))
	s.refuses(groups("mail"), "would lose its schedule daily", "`source`")
	s.refuses(groups("mail")+schedule("weekly", "mail"), "would lose its schedule daily")
	s.apply(groups("mail")+schedule("daily", "mail"), "", false, "would lose its schedule daily")
	s.prints("schedule show daily", "orders")
	s.apply(groups("mail")+schedule("weekly", "mail"), "--dry-run", true)
	s.passes(groups("orders") + schedule("renamed", "orders"))
	s.passes(groups("orders"), "1 deleted")
}

func TestPlanOfARenamedGroupWithoutPrune(t *testing.T) {
	s := newSite(t)
	const head = "source: shop\nsubscriptions:\n"
	entry := func(group string) string {
		return fmt.Sprintf("- {topic: orders, consumerGroup: %s, url: %q}\n", group, s.app)
	}
	s.passes(head + entry("g"))
	s.apply(head+entry("g")+entry("added"), "--dry-run", true)
	s.apply(head+entry("h"), "", false, "REFUSED", "can run twice", "consumerGroup: g")
	s.apply(head+entry("h"), "--force", true)
	for _, later := range []string{entry("h"), entry("h") + entry("added"), entry("g")} {
		s.apply(head+later, "--dry-run", true)
	}
}

func TestIdenticalAppliesAllSucceed(t *testing.T) {
	testenv.Bulk(t)
	s := newSite(t)
	for i, release := range []string{"d1 orders mail", "d2 orders mail", "d2 orders", "null orders mail", "null orders", "d3 orders"} {
		words := strings.Fields(release)
		manifest := s.manifest(fmt.Sprint(i), words[0], words[1:]...) +
			"schedules: [{name: daily, topic: orders, cron: '@yearly', deploymentId: " + words[0] + "}]"
		var all sync.WaitGroup
		for range 16 {
			all.Go(func() {
				s.apply(manifest, "--prune", true)
			})
		}
		all.Wait()
	}
}

// wantUnhandled lets all messages expire, and counts those that a route's group has lost or parked.
func (s site) wantUnhandled(route string, want int) {
	s.t.Helper()
	s.passMinutes(1500)
	var g wire.Group
	_, body := s.request("GET", "/v1/topics/orders/groups/api_S"+route+"_Djs?rates=false", "")
	if err := json.Unmarshal([]byte(body), &g); err != nil || g.Name == "" || int(g.Lost)+g.Parked != want {
		s.t.Errorf("group %q has %d lost and %d parked, want %d in all: %v", g.Name, g.Lost, g.Parked, want, err)
	}
}

func TestBranchRouteIsNotOwedProductionsMessages(t *testing.T) {
	testenv.Bulk(t)
	for name, x := range map[string]struct{ production, sends string }{
		"pinned":                 {"d1", "--deployment d1"},
		"unpinned":               {"null", "--deployment d1"},
		"unpinned without an ID": {"null", ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			s.passes(s.manifest("a", x.production, "orders"))
			s.order(x.sends)
			for _, release := range [][2]string{{"b1", "billing"}, {"b2", "billing"}, {"b3", "audit"}} {
				s.apply(ofBranch(s.manifest(release[0], release[0], release[1])), "--prune", true)
				s.order(x.sends)
				s.order(x.sends + " --delay 1h")
				s.order("--deployment " + release[0])
				s.wantUnhandled("billing", 0)
			}
			s.awaitGroup("orders", "api_Sbilling_Djs", func(g wire.Group) bool { return g.Acknowledged == 2 })
			s.wantUnhandled("orders", 0)
		})
	}
}

func TestRouteBesideAnotherApplicationCountsItsLosses(t *testing.T) {
	testenv.Bulk(t)
	t.Run("a branch", func(t *testing.T) {
		s := newSite(t)
		s.passes(s.manifest("a", "null", "orders"))
		s.apply(ofBranch(s.manifest("b1", "b1", "billing")), "--prune", true)
		s.apply(ofBranch(s.manifest("b2", "b2", "billing")), "--prune", true)
		s.order("")
		s.wantUnhandled("billing", 0)
		s.order("--deployment b1")
		s.order("--deployment never-applied")
		s.wantUnhandled("billing", 2)
		s.apply(s.manifest("a", "null"), "--prune", true)
		s.order("")
		s.wantUnhandled("billing", 3)
	})
	t.Run("the pinned route came first", func(t *testing.T) {
		s := newSite(t)
		s.passes(s.manifest("a", "d1", "orders"))
		s.apply(ofBranch(s.manifest("b", "null", "audit")), "--prune", true)
		s.order("")
		s.wantUnhandled("orders", 1)
	})
	t.Run("the other takes every topic", func(t *testing.T) {
		s := newSite(t)
		s.apply("source: audit\nsubscriptions: [{topic: '*', consumerGroup: audit, url: '"+s.app+"'}]", "", true)
		s.apply(s.manifest("a", "d1", "orders"), "--prune", true)
		s.order("")
		s.wantUnhandled("orders", 1)
	})
}

func TestPrintedKeepGroupsCanBePasted(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "null", "a,b"))
	s.order("")
	const keep = `keepGroups: {api/billing.js: "api/a,b.js"}`
	s.refuses(s.manifest("a", "null", "billing"), keep)
	s.passes(s.manifest("a", "null", "billing") + "  " + keep)
}

func TestPlanOfStartAtTheEnd(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "null", "orders"))
	s.order("")
	s.refuses(s.manifest("a", "null", "billing"), "`start: end` for this apply only")
	s.passes(s.manifest("a", "null", "billing")+"  start: end", "skips 1 stored message")

	const trigger = `"api/%s.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": %q}]}`
	entry := func(triggers ...string) string {
		return fmt.Sprintf("- file: %s\n  app: %s/a\n", clitest.File(t, `{"functions": {`+strings.Join(triggers, ",")+"}}"), s.app)
	}
	const head, fromEnd = "source: shop\nvercel:\n", "  start: end\n"
	billing, mail := fmt.Sprintf(trigger, "billing", "orders"), fmt.Sprintf(trigger, "mail", "mail")
	s.must("send", "mail", "m", "--delay", "1h")
	s.apply(head+entry(billing, mail)+fromEnd, "--prune --dry-run", true)
	s.must("send", "mail", "m")
	s.must("send", "mail", "m")
	s.refuses(head+entry(billing, mail)+fromEnd, "api/mail.js skips 2 stored messages", "remove `start: end`")
	s.refuses(head+entry(mail)+fromEnd, "skips 2 stored messages")
	s.apply(head+entry(billing)+entry(mail)+fromEnd, "--prune --dry-run", true, "note: ", "skips 2 stored messages")
	s.passes(head + entry(billing, mail))
	s.awaitGroup("mail", "api_Smail_Djs", func(g wire.Group) bool { return g.Acknowledged == 2 })
}

func TestPlanOfTwoPinnedServicesOnATopic(t *testing.T) {
	s := newSite(t)
	web := s.manifest("web", "w1", "audit")
	s.apply(web+s.entry("worker", "k1", "orders"), "--dry-run", true, "WARNING",
		"k1 never gets the messages of w1 in group api/orders.js", "w1 never gets the messages of k1", "the same deploymentId")
	s.apply(web+s.entry("worker", "null", "orders"), "--dry-run", true, "w1 never gets the messages of the unpinned deployment")
	if said := s.apply(web+s.entry("worker", "w1", "orders"), "--dry-run", true); strings.Contains(said, "never gets") {
		t.Error(said)
	}
	s.passes(web+s.entry("canary", "w2", "audit"), "w2 never gets the messages of w1")
}

func TestDrainCountsWhatIsDueAtTheDeploymentsURL(t *testing.T) {
	s := newSite(t)
	j := newJob(t, s.url)
	s.passes(s.manifest("blue", "d1", "orders"))
	s.order("--deployment d1 --delay 72h")
	s.passes(s.manifest("green", "d2", "orders"))
	s.passes(s.manifest("blue", "d3", "orders"))
	j.run(cli.ExitPrecondition, "subscription drain d3", "d3 has yet to finish messages of d1: 1 delayed")
	s.passes(s.manifest("green", "d4", "orders"))
	j.run(0, "subscription drain d2", "nothing is left")
	s.passMinutes(71 * 60)
	j.run(cli.ExitPrecondition, "subscription drain d3", "1 delayed")
	s.prints("doctor", "d3 is retiring and has 1 delayed")
	s.order("--deployment d3") // as the handler of d1's message might
	s.passMinutes(90)
	s.awaitGroup("orders", "api_Sorders_Djs", func(g wire.Group) bool { return g.Acknowledged == 2 })
	j.run(0, "subscription drain d3", "nothing is left")
}

func TestPlanOfAChangedOnlyTopic(t *testing.T) {
	s, other := newSite(t), serveApp(t, http.NotFound)
	manifest := func(topic, app, more string) string {
		return fmt.Sprintf("source: web\nsubscriptions: [{topic: %s, consumerGroup: g, url: %q, %s}]", topic, app, more)
	}
	secret := "secret: whsec_" + strings.Repeat("a", 32)
	s.passes(manifest("orders", s.app, secret))
	s.refuses(manifest("mail", s.app, "secret: whsec_"+strings.Repeat("b", 32)), "none of its topics")
	s.refuses(manifest("mail", s.app+"/billing", ""), "none of its topics")
	s.refuses(manifest("mail", other, "deploymentId: d1"), "none of its topics")
	s.apply(manifest("mail", other, "deploymentId: d1, "+secret), "--prune --dry-run", true)
	s.apply(manifest("mail", s.app, ""), "--prune --dry-run", true)
	s.apply(manifest("mail", s.app, secret), "--prune", true, "1 created, 0 changed, 1 deleted")
}
