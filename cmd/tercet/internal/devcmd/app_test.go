package devcmd

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/node"
)

const appTriggers = `{"functions": {"api/a.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "orders"}]}}}`

func TestDevAppFollowsTheManifest(t *testing.T) {
	const manifest = `source: shop
topics: [{name: orders, retentionMaxSeconds: 31622400}]
subscriptions: [{topic: orders, consumerGroup: billing, url: {env: UNSET}}]
vercel:
  - {file: other.json, app: {env: UNSET}, maxDeliveries: 1}
  - file: ./tercet.triggers.json
    app: {env: UNSET}
    secret: {env: UNSET}
    deploymentId: {env: UNSET}
    keepGroups: {api/a.js: former}
    retryAfterMaxSeconds: 3600
    maxDeliveries: 16
schedules: [{name: daily, topic: orders, cron: "0 9 * * *", deploymentId: {env: UNSET}}]
`
	enterProject(t, map[string]string{triggersFile: appTriggers, manifestFile: manifest})
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	cl, err := api.New(api.Options{Servers: []string{n.URL()}})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	application := httptest.NewServer(http.NotFoundHandler())
	defer application.Close()
	var out, stderr clitest.Buffer
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	defer func() { cancel(); <-done; t.Log(stderr.String()) }()
	go func() {
		defer close(done)
		o := devOptions{app: application.URL, vercelJSON: triggersFile, deployment: "local", data: t.TempDir()}
		newApp(nil, &out, &stderr, nil).followVercel(ctx, cl, o)
	}()
	awaitDeliveries := func(want int64) {
		t.Helper()
		clitest.Await(t, "the subscription", func() bool {
			subs, _ := cl.Subscriptions(ctx)
			return len(subs) == 1 && subs[0].ConsumerGroup == "former" && subs[0].DeploymentID == "local" &&
				subs[0].MaxDeliveries != nil && *subs[0].MaxDeliveries == want && *subs[0].RetryAfterMaxSeconds == 3600
		})
	}
	awaitDeliveries(16)
	if topic, err := cl.Topic(ctx, "orders"); err != nil || topic.Settings.RetentionMaxSeconds != 31622400 {
		t.Errorf("%+v, %v", topic, err)
	}
	if schedules, err := cl.Schedules(ctx); err != nil || len(schedules) != 1 || schedules[0].DeploymentID != "local" {
		t.Errorf("%+v, %v", schedules, err)
	}
	for _, note := range []string{"tercet.yaml:3: this subscription is not applied", "tercet.yaml:5: this entry is not applied"} {
		if !strings.Contains(stderr.String(), note) {
			t.Errorf("no note %q", note)
		}
	}
	if err := os.WriteFile(manifestFile, []byte(strings.Replace(manifest, "maxDeliveries: 16", "maxDeliveries: 3", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	awaitDeliveries(3)
}

func TestDevAppChecksTheManifest(t *testing.T) {
	enterProject(t, map[string]string{triggersFile: appTriggers, manifestFile: "vercel:\n- {file: tercet.triggers.json, rate: fast}\n"})
	if code, _, stderr := invoke("", "dev", "--app", "http://127.0.0.1:1"); code != cli.ExitUsage || !strings.Contains(stderr, "tercet.yaml:2") {
		t.Errorf("exit %d, %s", code, stderr)
	}
}
