package clientcmd

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// apply applies a manifest, and checks whether that succeeds and what it prints.
func (c terminal) apply(manifest, flags string, ok bool, wants ...string) string {
	c.t.Helper()
	code, out, stderr := c.pipe(manifest, append([]string{"apply", "-f", "-"}, strings.Fields(flags)...)...)
	for _, want := range append(wants, "") {
		if code == 0 != ok || !strings.Contains(out+stderr, want) {
			c.t.Errorf("%s\nexit %d: %s%swant success %t and %q", manifest, code, out, stderr, ok, want)
			break
		}
	}
	return out + stderr
}

func (c terminal) request(method, path, body string) (int, string) {
	c.t.Helper()
	req, _ := http.NewRequest(method, c.url+path, strings.NewReader(body))
	req.Close = true
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return res.StatusCode, string(text)
}

// application starts an endpoint, and returns a manifest with a subscription to it and one with its vercel.json.
func application(t *testing.T) (subscription, vercel string) {
	app := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(app.Close)
	file := clitest.File(t, `{"functions": {"api/q.ts": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "t", "maxDeliveries": 3}]},
		"api/s.ts": {"experimentalTriggers": [{"type": "schedule/v1beta"}]}}, "crons": [{"path": "/api/cron", "schedule": "0 5 * * *"}],
		"schedules": {"cleanup": {"schedule": "0 * * * *", "function": "api/s"}}}`)
	return "subscriptions:\n- topic: t\n  consumerGroup: g\n  url: " + app.URL + "\n", "vercel:\n- file: " + file + "\n  app: " + app.URL + "\n"
}

const dailySchedule = "schedules:\n- name: s\n  topic: t\n  cron: '@daily'\n"

func TestManifestSetsTopicsAndGroupsAndNeverDeletesThem(t *testing.T) {
	c := wholeNode(t)
	const manifest = "source: shop\ntopics:\n- {name: t, retentionMaxSeconds: 31622400}\n" +
		"groups:\n- {topic: t, name: poll, rate: 10/min, excludeDeployments: [7]}\n" + dailySchedule + "  retentionSeconds: 8640000\n"
	c.apply(manifest+"  missed: never\n", "", false, `stdin:11: schedule "s"`)
	c.apply(manifest, "--dry-run", true, "would be 3 created")
	c.apply(manifest, "", true, "3 created", "+ group t poll", "rate: - → 10/m")
	c.must("group", "set", "t", "poll", "--max-deliveries", "4")
	c.apply(manifest, "", true, "3 unchanged")
	c.apply(strings.Replace(manifest, "10/min", "0", 1), "", true, "1 changed", "rate: 10/m → -")
	c.apply("source: shop\ntopics: []\ngroups: []\n", "--prune", true, "1 deleted")
	_, vercel := application(t)
	c.apply(vercel+"  rate: 100/10s\n  maxDeliveries: 9\n", "", true, "stdin:5: ", "whose trigger has its own",
		":1: each schedule/v1beta trigger in functions is ignored", ":2: crons is ignored", ":3: schedules is ignored")
	got := c.must("group", "show", "t", "poll", "-o", "json") + c.must("topic", "show", "t", "-o", "json") + c.must("subscription", "list", "-o", "json")
	for _, want := range []string{`"maxDeliveries":4`, `["7"]`, `"retentionMaxSeconds":31622400`, `"rate":"10/s"`, `"maxDeliveries":3`} {
		if !strings.Contains(got, want) {
			t.Errorf("%s lacks %s", got, want)
		}
	}
}

func TestManifestDoesNotReplaceWhatAnotherSourceOwns(t *testing.T) {
	c := wholeNode(t)
	subscription, _ := application(t)
	for _, item := range []string{dailySchedule, subscription} {
		c.apply(item, "", true)
		c.apply("source: shop\n"+item, "", true, "1 changed") // the same file has got a name
		c.apply("source: blog\n"+item, "", false, "stdin:3: ", `belongs to the source "shop"`)
		c.apply("source: shop\n"+item, "", true, "1 unchanged")
		c.apply("source: blog\n"+item, "--take-over", true, "1 changed")
	}
}

func TestManifestProblemsNameTheLineAndTheRightForm(t *testing.T) {
	c := wholeNode(t)
	subscription, _ := application(t)
	const rated = "groups: [{topic: t, name: g, rate: 1/m}]\n"
	for _, k := range []struct {
		manifest   string
		ok         bool
		line, want string
	}{
		{strings.Replace(dailySchedule, "@daily", "0 12 ? * 2", 1), true, "4", "write MON"},
		{strings.Replace(dailySchedule, "@daily", "0 */24 * * *", 1), false, "4", "0 0 * * *"},
		{dailySchedule + `  body: '{"a": 1,}'`, true, "5", "a comma before the closing bracket"},
		{dailySchedule + "  body: '{\"a\": 1,}'\n  contentType: text/plain", true, "", ""},
		{dailySchedule + `  body: '{"a": "${name}"}'`, true, "5", "stored as written"},
		{dailySchedule + `  body: !!str '{"a": "${name}"}'`, true, "", ""},
		{dailySchedule + "  body:", false, "5", `!!str ""`},
		{dailySchedule + "  messageKey: ${name}", false, "5", "!!str"},
		{dailySchedule + "  messageKey: !!str ${name}", true, "", ""},
		{dailySchedule + subscription + "  deploymentId: d", false, "2", "deploymentId: d"},
		{dailySchedule + "  deploymentId: d\n" + subscription + "  deploymentId: d", true, "", ""},
		{subscription + "  burst: 5", true, "5", "burst limits nothing"},
		{rated + subscription + "  burst: 5", true, "", ""},
		{subscription + "  rate: 0", true, "", ""},
		{rated + subscription + "  rate: 0", true, "6", "rate stays 1/m"},
		{subscription + "  rate: 10", false, "5", "100/s"},
		{subscription + "  leaseSeconds: 1", false, "5", "from 30"},
		{"groups:\n- topic: t\n  name: g\n  keyBurst: 2", true, "4", "keyBurst limits nothing"},
		{"# shop\n```yaml\ntopics: []\n```", false, "2", "code fence"},
		{"groups:\n- topic: t", false, "2", "name: GROUP"},
		{"topics:\n- name: t\n- name: t", false, "3", "line 2"},
		{"topics:\n- name: t*", false, "2", "prefix"},
		{"topics:\n- name: t\n  depthMax: -1", false, "3", "negative"},
		{"topics:\n- name: t\n  retentionDefaultSeconds: 900", false, "3", "needs retentionMaxSeconds"},
	} {
		if k.line != "" {
			c.apply(k.manifest, "--dry-run", k.ok, "stdin:"+k.line+": ", k.want)
		} else if said := c.apply(k.manifest, "--dry-run", true); strings.Contains(said, "WARNING") {
			t.Errorf("%s\n%s", k.manifest, said)
		}
	}
}

func TestFetchedScheduleCanBePutBack(t *testing.T) {
	c := wholeNode(t)
	c.apply(dailySchedule+"  body: Hello ${name}", "", true)
	_, fetched := c.request("GET", "/v1/schedules/s", "")
	if status, got := c.request("PUT", "/v1/schedules/s", fetched); status != 200 || !strings.Contains(got, `"unchanged"`) {
		t.Error(status, got)
	}
	for name, body := range map[string]string{"other": fetched, "s": strings.Replace(fetched, `"body":"Hello ${name}",`, "", 1)} {
		if status, got := c.request("PUT", "/v1/schedules/"+name, body); status != 400 {
			t.Error(status, got)
		}
	}
}

func TestDoctorAndConsoleShowAScheduleThatSkipsRefusedTicks(t *testing.T) {
	c := wholeNode(t)
	c.must("topic", "create", "t", "--message-bytes-max", "1")
	c.apply(dailySchedule+"  missed: skip", "", true)
	c.request("POST", "/v1/clock/advance", `{"seconds":87000}`)
	if _, out, _ := c.run("doctor"); !strings.Contains(out, `schedule "s" cannot publish`) {
		t.Error(out)
	}
	testenv.Eventually(t, "the console to show it", func() bool {
		_, status := c.request("GET", "/v1/console/status", "")
		return strings.Contains(status, `schedule \"s\" cannot publish`)
	})
}

func TestScheduleRunCountsAgainstTheTokensQuota(t *testing.T) {
	c := wholeNode(t)
	c.apply(dailySchedule+"  body: "+strings.Repeat("x", 600), "", true)
	token := clitest.File(t, strings.Repeat("0123456789abcdef", 2))
	c.must("token", "create", "root", "--allow-open-valkey", "--scope", "admin", "--scope", "publish", "--bytes-per-day", "1000", "--value-file", token)
	c.must("schedule", "run", "s", "--token-file", token)
	if code, _, stderr := c.run("schedule", "run", "s", "--token-file", token); code == 0 || !strings.Contains(stderr, "quota") {
		t.Errorf("exit %d: %s", code, stderr)
	}
}

func TestVercelEntrySetsTheLease(t *testing.T) {
	s := newSite(t)
	s.passes(s.manifest("a", "null", "orders") + "  leaseSeconds: 30")
	s.prints("subscription list -o json", `"leaseSeconds":30`)
}

func TestManifestTakesDurations(t *testing.T) {
	c := wholeNode(t)
	app := httptest.NewServer(http.NotFoundHandler())
	defer app.Close()
	const topic = "topics:\n- name: t\n  retentionMaxSeconds: "
	c.apply(topic+`30d
groups:
- {topic: t, name: g, initialDelaySeconds: "1m30s"}
subscriptions:
- {topic: t, consumerGroup: s, url: "`+app.URL+`", paused: true, leaseSeconds: 2m, retryAfterSeconds: 45}
schedules:
- {name: n, topic: t, cron: "0 0 1 1 *", retentionSeconds: 1d12h}
`, "", true)
	for path, want := range map[string]string{
		"topics/t": `"retentionMaxSeconds":2592000`, "topics/t/groups/g?rates=false": `"initialDelaySeconds":90`,
		"subscriptions": `"leaseSeconds":120`, "schedules/n": `"retentionSeconds":129600`,
	} {
		if _, got := c.request("GET", "/v1/"+path, ""); !strings.Contains(got, want) {
			t.Errorf("%s lacks %s: %s", path, want, got)
		}
	}
	for _, bad := range []string{"7 days", "1500ms", "1.5d", "1w", "[7d]"} {
		c.apply(topic+bad, "", false, ":3: retentionMaxSeconds must be a whole number of seconds, or a duration such as")
	}
	c.apply("groups:\n- {topic: t, name: g, maxDeliveries: 7d}", "", false, "maxDeliveries must be a number")
}
