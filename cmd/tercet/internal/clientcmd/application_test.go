package clientcmd

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

// shop returns the manifest of a deployment with one route for the topic orders. Its last line is in the vercel entry.
func (c terminal) shop(app, deployment, route string) string {
	file := clitest.File(c.t, `{"functions": {"api/`+route+`.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "orders"}]}}}`)
	return fmt.Sprintf("source: shop\nvercel:\n- file: %s\n  app: %s/%s\n  deploymentId: %[3]s\n  ordered: true\n  park: true\n", file, app, deployment)
}

func (c terminal) passMinutes(n int) {
	c.request("POST", "/v1/clock/advance", fmt.Sprintf(`{"seconds":%d,"waitSeconds":60}`, 60*n))
}

func (c terminal) wantSubscribed(deployment string, want bool) {
	c.t.Helper()
	if list := c.must("subscription", "list"); strings.Contains(list, " "+deployment+" ") != want {
		c.t.Fatalf("want %s subscribed: %t\n%s", deployment, want, list)
	}
}

func TestRenameAndRollbackKeepTheSecretAndBlockNoKey(t *testing.T) {
	c := wholeNode(t)
	app := serveApp(t, c.acknowledge)
	deploy := func(deployment, route string) string {
		secret := regexp.MustCompile(`whsec_[^"]+`).FindString(c.apply(c.shop(app, deployment, route), "--prune -o json", true))
		c.must("send", "orders", "m", "--message-key", "k", "--deployment", deployment)
		c.passMinutes(20)
		return secret
	}
	if first, second, third := deploy("dpl_1", "orders"), deploy("dpl_2", "billing"), deploy("dpl_1", "orders"); first == "" || second != first || third != first {
		t.Errorf("the secrets are %q, %q and %q", first, second, third)
	}
	rotated := strings.TrimSpace(c.must("subscription", "rotate", push.SubscriptionID("orders", "api_Sorders_Djs", "dpl_1")))
	if same, added := deploy("dpl_3", "orders"), deploy("dpl_4", "new"); same != rotated || added != rotated {
		t.Errorf("the secrets are %q and %q after a rotation to %q", same, added, rotated)
	}
	c.passMinutes(3000)
	for route, n := range map[string]uint64{"orders": 3, "billing": 1, "new": 1} {
		c.awaitGroup("orders", "api_S"+route+"_Djs", func(g wire.Group) bool { return g.Acknowledged == n && g.Lost == 0 && g.Parked == 0 })
	}
}

func TestPrunedDeploymentRetiresOnceQuiet(t *testing.T) {
	c := wholeNode(t)
	app := serveApp(t, c.acknowledge)
	c.apply("source: other\nsubscriptions: [{topic: audit, consumerGroup: g, paused: true, url: '"+app+"'}]", "", true)
	c.must("group", "create", "jobs", "worker")
	c.apply(c.shop(app, "dpl_1", "orders"), "", true)
	c.fails(cli.ExitPrecondition, "subscription", "hand-over", "dpl_1")
	c.must("send", "jobs", "m", "--deployment", "dpl_1")
	c.apply(c.shop(app, "dpl_2", "orders"), "--prune", true, "1 retiring", "same secret as before")
	c.passMinutes(60)
	c.prints("doctor", `waits for the consumers that poll group "worker"`)
	c.fails(cli.ExitPrecondition, "subscription", "drain", "dpl_1")
	c.must("receive", "jobs", "--group", "worker", "--ack")
	c.must("subscription", "drain", "dpl_1")
	c.passMinutes(13)
	c.must("send", "audit", "m", "--deployment", "dpl_1")
	c.passMinutes(13)
	c.wantSubscribed("dpl_1", true)
	c.passMinutes(3)
	c.wantSubscribed("dpl_1", false)
	testenv.Until(t, "the deleted subscription's long poll to end", func() error {
		_, metrics := c.request("GET", "/metrics", "")
		if polls := regexp.MustCompile(`(?m)^tercet_receives_parked.*`).FindString(metrics); !strings.HasSuffix(polls, " 1") {
			return fmt.Errorf("the gauge is %q", polls)
		}
		return nil
	})

	for _, deployment := range []string{"dpl_1", "dpl_2"} {
		c.must("send", "orders", "m", "--message-key", "k", "--deployment", deployment)
	}
	c.awaitGroup("orders", "api_Sorders_Djs", func(g wire.Group) bool { return g.Acknowledged == 1 && g.Ready == 1 })
	c.prints("doctor", "dpl_1 is retired and has 1 undelivered")
	c.must("subscription", "drain", "dpl_1")
	c.apply(c.shop(app, "dpl_2", "orders")+"handOver: true", "", true)
	c.passMinutes(20)
	c.awaitGroup("orders", "api_Sorders_Djs", func(g wire.Group) bool { return g.Acknowledged == 2 })
	c.wantSubscribed("dpl_1", false)
}

func TestMessageWithoutATriggerIsReportedAndLostOnce(t *testing.T) {
	c := wholeNode(t)
	app := serveApp(t, c.acknowledge)
	c.apply(c.shop(app, "dpl_1", "orders"), "", true)
	c.apply(c.shop(app, "dpl_2", "billing"), "", true)
	c.apply(fmt.Sprintf("source: shop\nvercel: [{file: %q, app: %q, deploymentId: dpl_3}]", clitest.File(t, "{}"), app), "", true)
	for _, topic := range []string{"orders", "unread"} {
		c.must("send", topic, "m", "--deployment", "dpl_3")
		c.prints("doctor", `no group is owed 1 message of dpl_3 in topic "`+topic)
	}
	c.passMinutes(1500)
	for route, n := range map[string]uint64{"orders": 0, "billing": 1} {
		c.awaitGroup("orders", "api_S"+route+"_Djs", func(g wire.Group) bool { return g.Lost == n && g.Parked == 0 })
	}
}

func TestRenamedRouteKeepsItsGroup(t *testing.T) {
	c := wholeNode(t)
	app := serveApp(t, c.acknowledge)
	c.apply(c.shop(app, "null", "orders"), "", true)
	c.must("send", "orders", "m")
	c.awaitGroup("orders", "api_Sorders_Djs", func(g wire.Group) bool { return g.Acknowledged == 1 })
	const line = "keepGroups: {api/billing.js: api/orders.js}"
	renamed := c.shop(app, "null", "billing")
	c.apply(renamed, "--dry-run", false, "stdin:3: ", line)
	c.apply(renamed+"  keepGroups: {api_Sorders_Djs: api_Sbilling_Djs}", "--dry-run", false, "stdin:8: ", "one of [api/billing.js]")
	c.apply(renamed+"  keepGroups: {api_Sbilling_Djs: ''}", "", false, "stdin:8: ")
	c.apply(renamed+"  "+line, "--prune", true, "0 created, 1 changed, 0 deleted", "/api/billing")
	c.apply("topics: []\nhandOver: true", "", false, "stdin:2: ", "source: NAME")
}

func TestApplicationRequestsAreChecked(t *testing.T) {
	c := wholeNode(t)
	for _, body := range []string{`{}`, `{"source":"s","deployments":[{"deploymentId":"*"}]}`, `{"source":"s","deployments":[{},{}]}`,
		`{"source":"s","deployments":[{"routes":[{"topic":"a/b","consumerGroup":"g","endpoint":"e"}]}]}`} {
		if status, text := c.request("POST", "/v1/applications", body); status != http.StatusBadRequest {
			t.Errorf("%s: %d %s", body, status, text)
		}
	}
	c.apply(c.shop(serveApp(t, c.acknowledge), "dpl_1", "orders"), "--dry-run", true)
	c.prints("subscription hand-over dpl_1", "no application has the deployment")
}

func TestApplicationsThatShareADeploymentIDRetireApart(t *testing.T) {
	c := wholeNode(t)
	app := serveApp(t, c.acknowledge)
	c.apply("source: other\nsubscriptions: [{topic: audit, consumerGroup: g, deploymentId: v1, paused: true, url: '"+app+"'}]", "", true)
	c.apply(c.shop(app, "v1", "orders"), "", true)
	c.apply(c.shop(app, "v2", "orders"), "--prune", true)
	for range 2 {
		c.must("send", "audit", "m", "--deployment", "v1")
		c.passMinutes(10)
	}
	c.prints("subscription show "+push.SubscriptionID("orders", "api_Sorders_Djs", "v1"), "there is no subscription")
	c.prints("subscription hand-over v1", "2 applications have")
	c.prints("subscription hand-over v1 --application shop", "0 redriven")
}

func TestDeletedUnpinnedSubscriptionOfAnApplicationKeepsItsBacklog(t *testing.T) {
	c := wholeNode(t)
	app := serveApp(t, c.acknowledge)
	c.apply(c.shop(app, "dpl_1", "orders")+"subscriptions: [{topic: orders, consumerGroup: audit, paused: true, url: '"+app+"'}]", "", true)
	c.must("send", "orders", "m", "--deployment", "dpl_1")
	c.must("subscription", "delete", push.SubscriptionID("orders", "audit", ""))
	c.awaitGroup("orders", "audit", func(g wire.Group) bool { return g.Ready == 1 })
	c.apply(c.shop(app, "dpl_1", "orders")+"  keepGroups: {api_Sorders_Djs: audit}", "--dry-run", false, "runs 1 stored message of dpl_1 again")
}
