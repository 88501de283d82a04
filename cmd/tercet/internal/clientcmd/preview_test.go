package clientcmd

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server/wire"
)

// A job runs commands with environment variables, as in CI.
type job struct {
	t   *testing.T
	env map[string]string
}

func newJob(t *testing.T, url string) job { return job{t, map[string]string{"TERCET_SERVER": url}} }

func (j job) with(name, value string) job {
	j.env = maps.Clone(j.env)
	j.env[name] = value
	return j
}

// run checks a command's exit code and output, and returns its stdout.
func (j job) run(code int, command string, wants ...string) string {
	j.t.Helper()
	var out, stderr clitest.Buffer
	a := newApp(strings.NewReader(""), &out, &stderr, nil)
	a.Getenv = func(name string) (string, bool) { value, ok := j.env[name]; return value, ok }
	got := a.run(strings.Fields(command))
	for _, want := range append(wants, "") {
		if text := out.String() + stderr.String(); got != code || !strings.Contains(text, want) {
			j.t.Fatalf("%s: exit %d\n%swant %d and %q", command, got, text, code, want)
		}
	}
	return strings.TrimSpace(out.String())
}

// applyEverything returns the command that applies a manifest with every kind of entry.
func applyEverything(t *testing.T, source string) string {
	triggers := clitest.File(t, `{"functions": {"api/q.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "orders"}]}}}`)
	return "apply --prune -f " + clitest.File(t, fmt.Sprintf(`source: %s
topics: [{name: audit}]
groups: [{topic: jobs, name: worker}]
subscriptions: [{topic: mail*, consumerGroup: g, url: {env: APP_URL}}]
vercel: [{file: %s, app: {env: APP_URL}}]
schedules: [{name: daily, topic: orders, cron: "0 0 29 2 *"}]`, source, triggers))
}

func TestPreviewsAreSeparateAndDeletedAlone(t *testing.T) {
	c := wholeNode(t)
	production := newJob(t, c.url).with("APP_URL", serveApp(t, c.acknowledge))
	apply, first := applyEverything(t, "shop"), production.with("TERCET_PREVIEW", "pr-1")
	production.run(0, apply, "5 created")
	production.with("TERCET_PREVIEW", "pr-12").run(0, apply, "5 created, 0 changed, 0 deleted")
	names := func() string {
		lists := c.must("topic", "list") + c.must("subscription", "list") + c.must("schedule", "list")
		return fmt.Sprint(regexp.MustCompile(`(?m)^\S+`).FindAllString(lists, -1))
	}
	before := names()
	create := func() (secrets []string) {
		return regexp.MustCompile(`whsec_\S+`).FindAllString(first.run(0, apply, "5 created, 0 changed, 0 deleted"), -1)
	}
	secrets := create()
	first.run(cli.ExitUsage, "send orders m", `"preview__pr-1__orders"`)
	first.run(0, "send preview__pr-1__orders m")
	first.run(0, "send preview__pr-1__unlisted m --delay 1h")
	c.awaitGroup("preview__pr-1__orders", "api_Sq_Djs", func(g wire.Group) bool { return g.Acknowledged == 1 })

	all := names()
	first.run(cli.ExitUsage, "preview delete --confirm pr-1")
	production.run(cli.ExitUsage, "preview delete pr-1 --confirm pr-12")
	production.run(cli.ExitUsage, "preview delete pr-1", "would delete topic preview__pr-1__unlisted (0 stored, 1 delayed)", "--confirm pr-1")
	production.run(cli.ExitNotFound, "preview delete pr --confirm pr")
	c.fails(cli.ExitUsage, "preview", "delete", "", "--confirm", "")
	if names() != all {
		t.Fatalf("without a confirmation, %s became %s", all, names())
	}
	production.run(0, "preview delete pr-1 --confirm pr-1", "deleted schedule preview__pr-1__daily")
	c.passMinutes(1)
	if names() != before {
		t.Errorf("%s is left, want %s", names(), before)
	}
	if again := create(); len(again) != 2 || again[0] == secrets[0] {
		t.Errorf("the record was kept: the secrets were %q, and are %q", secrets, again)
	}
}

func TestPreviewTokenAndRefusals(t *testing.T) {
	app := serveApp(t, http.NotFound)
	root := newJob(t, wholeNode(t).url).with("APP_URL", app)
	root = root.with("TERCET_TOKEN", root.run(0, "token create root --scope admin,publish,receive --allow-open-valkey"))
	apply := applyEverything(t, "shop")
	root.run(0, apply)
	root.run(cli.ExitUsage, "token create ci --scope publish --preview=", "name is empty")
	for name, want := range map[string]string{"": "name is empty", "a b": "white space", "${BRANCH}": "unexpanded"} {
		root.with("TERCET_PREVIEW", name).run(cli.ExitUsage, apply, want)
	}
	onVercel := root.with("VERCEL_ENV", "preview")
	onVercel.run(cli.ExitUsage, apply, "VERCEL_ENV is preview", "TERCET_PREVIEW")
	onVercel.run(cli.ExitUsage, "send orders m", "VERCEL_ENV is preview")
	onVercel.with("TERCET_OWN_CLUSTER", "true").run(0, apply, "5 unchanged")
	root.with("VERCEL_ENV", "production").run(0, apply, "5 unchanged")
	limited := root.with("TERCET_TOKEN", root.run(0, "token create ci --scope admin,publish,receive --preview fix/cart"))
	for _, command := range []string{
		apply, "send orders m", "receive orders --group g", "topic delete orders --confirm orders", "schedule delete daily",
		"send preview__fix_2Fcart2__orders m", "preview delete fix --confirm fix", "token create more --scope admin",
	} {
		limited.run(cli.ExitFailure, command, "scope")
	}

	branch := limited.with("TERCET_PREVIEW", "fix/cart")
	branch.run(cli.ExitUsage, "apply -f "+clitest.File(t, "topics: [{name: t}]"), "source: NAME")
	audit := func(entries string) string {
		return "apply --prune --force -f " + clitest.File(t, "source: audit\n"+entries)
	}
	subscribed := func(topic string) string {
		return audit(fmt.Sprintf("subscriptions: [{topic: %q, consumerGroup: a, url: %q}]", topic, app))
	}
	for _, topic := range []string{"*", "pre*", "preview__fix_2Fcart__x"} {
		root.run(0, subscribed(topic))
		branch.run(cli.ExitPrecondition, apply, fmt.Sprintf(`overlaps the topic %q of the source "audit"`, topic))
		root.run(cli.ExitNotFound, "topic show preview__fix_2Fcart__audit")
	}
	root.run(0, audit(`schedules: [{name: s, topic: preview__fix_2Fcart__x, cron: "0 0 29 2 *"}]`))
	branch.run(cli.ExitPrecondition, apply, "overlaps")
	root.run(cli.ExitPrecondition, "preview delete fix/cart --confirm fix/cart", "nothing was deleted")
	root.run(0, subscribed("previews*"))
	branch.run(0, apply, "5 created")
	branch.run(0, apply, "5 unchanged")
	root.run(cli.ExitPrecondition, subscribed("*"), `overlaps preview "fix/cart"`)
	branch.run(cli.ExitPrecondition, applyEverything(t, "blog"), "already has a preview named")

	root.run(0, "token create wider --scope publish:preview__fix_2Fcart__* --scope publish:orders")
	limited.run(0, "preview delete fix/cart --confirm fix/cart", "tokens stay", "deleted topic")
	if out := root.run(0, "preview delete fix/cart --confirm fix/cart", "deleted token ci"); strings.Contains(out, "\n") {
		t.Errorf("more than the token was deleted:\n%s", out)
	}
	root.run(0, apply, "5 unchanged")
}

func TestPreviewTokenCannotUseAnotherSource(t *testing.T) {
	url, app := wholeNode(t).url, serveApp(t, http.NotFound)
	root := newJob(t, url)
	root = root.with("TERCET_TOKEN", root.run(0, "token create root --scope admin,publish,receive --allow-open-valkey"))
	ofPreview := root.run(0, "token create ci --scope admin,receive --preview a")
	ofTeam := root.run(0, "token create team --scope admin:mail --scope receive:mail")
	bodies := map[string]string{
		"subscriptions": `{"source": %q, "topic": %q, "consumerGroup": "g", "url": %q}`,
		"applications":  `{"source": %q, "deployments": [{"routes": [{"topic": %q, "consumerGroup": "g", "endpoint": %q}]}]}`,
	}
	for _, c := range []struct {
		token, source, topic string
		forbidden            bool
	}{
		{ofPreview, "shop", "preview__a__orders", true},
		{ofPreview, "preview__b__shop", "preview__a__*", true},
		{ofPreview, "preview__a__shop", "preview__a__orders", false},
		{ofTeam, "shop", "mail", false},
	} {
		for path, format := range bodies {
			body := fmt.Sprintf(format, c.source, c.topic, app)
			r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, url+"/v1/"+path, strings.NewReader(body))
			r.Header, r.Close = http.Header{"Authorization": {"Bearer " + c.token}, "Content-Type": {"application/json"}}, true
			response, err := http.DefaultClient.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			response.Body.Close()
			if status := response.StatusCode; c.forbidden && status != http.StatusForbidden || !c.forbidden && status/100 != 2 {
				t.Errorf("%s: status %d", body, status)
			}
		}
	}
}

func TestManifestValuesFromVariables(t *testing.T) {
	c := wholeNode(t)
	apply := "apply -f " + clitest.File(t, `source: {env: NAME}
subscriptions:
- topic: &name {env: NAME}
  consumerGroup: *name
  url: {env: URL}
  deploymentId: {env: ID}
  maxDeliveries: {env: N}
  park: {env: PARK}
schedules: [{name: s, topic: t, cron: "0 0 29 2 *", headers: {env: NAME}, messageKey: {env: KEY}}]`)
	j := newJob(t, c.url)
	j.run(cli.ExitUsage, apply, ":1: source: the variable NAME is not set", ":5: url: the variable URL is not set")
	j = j.with("NAME", "null").with("URL", serveApp(t, http.NotFound)+"\r\n").with("ID", "007").with("PARK", "yes").with("KEY", "{a: #b")
	j.with("N", " ").run(cli.ExitUsage, apply, ":7: maxDeliveries: the variable N is empty")
	j.with("N", "many").run(cli.ExitUsage, apply, ":7: maxDeliveries (the variable N) must be a number")
	j.with("N", "010").run(0, apply, "null null 007")
	j.run(0, "subscription list -o json", `"maxDeliveries":10`, `"park":true`, `"source":"null"`)
	if s := c.schedule("s"); s.Headers["env"] != "NAME" || s.MessageKey != "{a: #b" {
		t.Errorf("the schedule is %+v", s)
	}
	j.run(cli.ExitUsage, "apply -f "+clitest.File(t, "source: ${NAME}"), "{env: NAME}")
	j.run(cli.ExitUsage, "apply -f "+clitest.File(t, "source: {env: $NAME}"), "as in {env: NAME}")
}

func TestPreviewIsDeletedOnlyByItsProject(t *testing.T) {
	cleanup := newJob(t, wholeNode(t).url)
	build := cleanup.with("APP_URL", serveApp(t, http.NotFound)).with("TERCET_PREVIEW", "pr-12")
	t.Chdir(t.TempDir())
	inProject := func(source string) {
		if err := os.WriteFile("tercet.yaml", []byte("source: "+source+"\nvercel: [{app: {env: APP_URL}}]"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const remove = "preview delete pr-12 --confirm pr-12"
	workers := clitest.File(t, "source: shop\ngroups: [{topic: jobs, name: worker}]")
	for _, apply := range []string{applyEverything(t, "shop"), "apply --prune -f " + workers} {
		build.run(0, apply)
		inProject("blog")
		cleanup.run(cli.ExitPrecondition, remove, `belongs to the source "shop", and this project is "blog"`)
		cleanup.run(cli.ExitUsage, remove+" -f missing.yaml", "missing.yaml")
		cleanup.run(cli.ExitUsage, "preview delete pr-12 -f "+workers, "would delete topic")
		inProject("{env: NAME}")
		cleanup.with("NAME", "blog").run(cli.ExitPrecondition, remove)
		cleanup.run(cli.ExitUsage, "preview delete pr-12", "cannot check", "would delete topic")
		build.run(0, apply, "0 created, 0 changed")
		inProject("shop")
		cleanup.run(0, remove, "deleted topic")
	}
}

func TestApplicationAndWorkerShareAPreview(t *testing.T) {
	j := newJob(t, wholeNode(t).url).with("APP_URL", serveApp(t, http.NotFound))
	web := "apply --prune -f " + clitest.File(t, "source: web\nsubscriptions: [{topic: finished, consumerGroup: notify, url: {env: APP_URL}}]")
	worker := "apply --prune -f " + clitest.File(t,
		"source: worker\ngroups: [{topic: uploads, name: extract}]\nschedules: [{name: sweep, topic: uploads, cron: '@yearly'}]")
	for name, order := range map[string][]string{"pr-1": {web, worker, web}, "pr-2": {worker, web, worker}} {
		for _, apply := range order {
			j.with("TERCET_PREVIEW", name).run(0, apply, "0 deleted")
		}
		j.run(0, "preview delete "+name+" --confirm "+name, "deleted subscription", "deleted schedule")
	}
}

func TestStoppedPreviewIsOnlyAWarning(t *testing.T) {
	s := newSite(t)
	j := newJob(t, s.url)
	apply := "apply -f " + clitest.File(t, s.manifest("broken", "d1", "orders")+"groups: [{topic: orders, name: worker}]")
	fail := func(topic string) {
		s.pipe(strings.Repeat("1\n", 12), "send", topic, "--jsonl", "--deployment", "d1")
		s.awaitGroup(topic, "api_Sorders_Djs", func(g wire.Group) bool { return g.Parked == 12 })
	}
	j.with("TERCET_PREVIEW", "pr-1").run(0, apply)
	fail("preview__pr-1__orders")
	j.run(0, "doctor --stuck-after=-1h", "is failing", "is stuck", "12 dead letters")
	if out := j.run(cli.ExitFailure, "doctor --production"); regexp.MustCompile(`(?m)^fail .*preview__`).MatchString(out) {
		t.Errorf("a preview fails the checklist:\n%s", out)
	}
	if out := j.run(cli.ExitFailure, "doctor --production --stuck-after=-1h --no-previews"); strings.Contains(out, "preview__") {
		t.Errorf("a preview is reported:\n%s", out)
	}
	j.run(0, apply)
	fail("orders")
	j.run(cli.ExitFailure, "doctor --no-previews", "is failing")
	_, metrics := s.request("GET", "/metrics", "")
	for _, want := range []string{`tercet_push_subscriptions{state="failing"} 2`, `tercet_push_preview_subscriptions{state="failing"} 1`} {
		if !strings.Contains(metrics, want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}
