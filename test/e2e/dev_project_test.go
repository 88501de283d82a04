package e2e

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A devProject is a directory in which `tercet dev` runs.
type devProject struct {
	*testing.T
	dir, server string
	dev         *harness.Process
}

func (p *devProject) write(name, text string) {
	file, draft := filepath.Join(p.dir, name), filepath.Join(p.dir, "draft")
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(draft, []byte(text), 0o600), os.Rename(draft, file)); err != nil {
		p.Fatal(err)
	}
}

func (p *devProject) start(variable string, more ...string) {
	args, _ := devArguments(p.T, "tercet-data", append([]string{"-o", "json"}, more...)...)
	p.dev = harness.StartProcess(p, filepath.Join(p.dir, "dev.log"), p.dir, []string{variable}, append([]string{harness.Binary(p)}, args...)...)
	p.Cleanup(func() {
		p.dev.Signal(syscall.SIGINT)
		if code, err := p.dev.WaitExit(30 * time.Second); code != 0 || err != nil {
			p.Errorf("after Ctrl-C: exit %d, %v\n%s", code, err, p.dev.Log())
		}
	})
	p.server = document(p.T, p.dev).Nodes[0].HTTP
}

func (p *devProject) tercet(args ...string) string {
	p.Helper()
	out, errs, code := tercet(p.T, time.Minute, append(args, "--server", p.server)...)
	if code != 0 {
		p.Fatalf("%v: exit %d, %s", args, code, errs)
	}
	return out
}

func (p *devProject) await(text string, in func() string) {
	p.Helper()
	harness.Until(p, 10*time.Second, text, func() error {
		if got := in(); !strings.Contains(got, text) {
			return errors.New(got)
		}
		return nil
	})
}

func TestDevRunsAWorker(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const manifest = `source: shop
strict: true
topics: [{name: orders, retentionDefaultSeconds: 604800}]
groups: [{topic: orders, name: billing, maxDeliveries: 1, park: true}]
subscriptions: [{topic: orders, consumerGroup: production, url: "http://127.0.0.1:1/", secret: {file: absent}}]
vercel: [{app: {env: UNSET_APP_URL}}]
`
	p := devProject{T: t, dir: t.TempDir()}
	p.write("tercet.yaml", manifest+"schedules: [{name: yearly, topic: reports, cron: '0 0 1 1 *'}]\n")
	p.start("TERCET_SERVER="+harness.FreeAddr(t), "--", harness.Binary(t), "receive", "orders", "--group", "billing", "--worker",
		"--exec", `grep good || { echo "no stock" >&2; exit 3; }`)
	p.tercet("send", "orders", "a good order")
	p.tercet("send", "orders", "a bad order")
	p.await("a good order", p.dev.Log)
	p.await("exit status 3: no stock", func() string { return p.tercet("parked", "list", "orders", "billing", "-o", "json") })
	if out := p.tercet("topic", "show", "orders", "-o", "json"); !strings.Contains(out, `"retentionDefaultSeconds":604800`) {
		t.Errorf("the topic: %s", out)
	}
	if out := p.tercet("subscription", "list"); strings.Contains(out, "production") {
		t.Errorf("production's subscription was applied: %s", out)
	}

	p.write("tercet.yaml", manifest+"schedule: []\n")
	p.await("tercet.yaml:7", p.dev.Log)
	p.write("tercet.yaml", manifest+"schedules: [{name: renamed, topic: reports, cron: '0 0 1 1 *'}]\n")
	p.await("- schedule yearly", p.dev.Log)
	if out := p.tercet("schedule", "list"); strings.Contains(out, "yearly") || !strings.Contains(out, "renamed") {
		t.Errorf("after the edit: %s", out)
	}
}

func TestDevPrintsFailedPushes(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	app := httptest.NewServer(http.RedirectHandler("/login", http.StatusTemporaryRedirect))
	t.Cleanup(app.Close)
	p := devProject{T: t, dir: t.TempDir()}
	p.write("vercel.json", `{"cleanUrls": true}`)
	p.write("tercet.triggers.json", `{"functions": {"api/orders.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "orders"}]}}}`)
	p.write("lib/tercet.js", "process.env.TERCET_WEBHOOK_SECRET")
	p.start("WEBHOOK_SECRET=of-payments", "--app", app.URL, "--", "sh", "-c", `echo "$WEBHOOK_SECRET and $TERCET_WEBHOOK_SECRET"`)
	p.await("of-payments and whsec_", p.dev.Log)
	p.tercet("send", "orders", "{}")
	p.await("push to "+app.URL+"/api/orders failed: HTTP 307", p.dev.Log)
	p.await("middleware.ts", p.dev.Log)
}
