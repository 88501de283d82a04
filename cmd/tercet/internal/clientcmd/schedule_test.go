package clientcmd

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/node"
	"tercet.dev/tercet/server/wire"
)

// wholeNode starts a node as `tercet server` assembles it.
func wholeNode(t *testing.T) terminal {
	t.Helper()
	n, err := node.Start(t.Context(), node.Config{VirtualClock: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return terminal{t, n.URL()}
}

func (c terminal) schedule(name string) (s wire.Schedule) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.must("schedule", "show", name, "-o", "json")), &s); err != nil {
		c.t.Fatal(err)
	}
	return s
}

func TestScheduleCommands(t *testing.T) {
	c := wholeNode(t)
	cl, err := api.New(api.Options{Servers: []string{c.url}})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	create := []string{"schedule", "create", "weekly", "--topic", "reports", "--cron", "0 9 * * MON", "--timezone", "Europe/Berlin"}
	out := c.must(append(create, "--body-file", clitest.File(t, userfile.BOM+"a\x1b[2J\n"), "--header", "X-Team: ops", "--retention", "2h")...)
	s := c.schedule("weekly")
	if strings.Count(out, "T09:00:00+0") != 3 || *s.Body != "a\x1b[2J\n" || s.Headers["x-team"] != "ops" || s.RetentionSeconds != 7200 {
		t.Fatalf("create printed %q and stored %+v", out, s)
	}
	if out := c.must("schedule", "show", "weekly") + c.must("schedule", "list"); strings.Contains(out, "\x1b") || strings.Count(out, "0 9 * * MON") != 2 {
		t.Errorf("show and list printed %q", out)
	}

	due, err := time.Parse(time.RFC3339, s.Next[0])
	if err == nil {
		err = cl.AdvanceClock(t.Context(), (time.Until(due) + time.Minute).Truncate(time.Second))
	}
	if err != nil {
		t.Fatal(err)
	}
	if out := c.must("receive", "reports", "--group", "g", "-o", "json"); !strings.Contains(out, due.UTC().Format(time.RFC3339)) {
		t.Errorf("received %q, want the due time %s", out, due)
	}

	c.must("schedule", "pause", "weekly")
	c.must(create...)
	c.must("message", "show", "reports", strings.TrimSpace(c.must("schedule", "run", "weekly")))
	if s := c.schedule("weekly"); s.State != wire.SchedulePaused || *s.Body != "{}" {
		t.Errorf("after pause and create: %+v", s)
	}
	if out := c.must("schedule", "resume", "weekly"); strings.Count(out, "(Mon)") != 3 {
		t.Errorf("resume printed %q", out)
	}
	c.must("schedule", "delete", "weekly")
	for _, args := range [][]string{
		{"schedule", "run", "weekly"},
		{"schedule", "create", "s", "--topic", "t", "--cron", "0", "9", "a", "b", "MON"},
		append(create, "--cron", "0 9 * * MUN"), append(create, "--body", "\xff"), append(create, "--header", "X-Team"),
	} {
		if code, _, stderr := c.run(args...); code == 0 || stderr == "" {
			t.Errorf("%q: exit %d, %q", args, code, stderr)
		}
	}
	if out := c.must(append(create, "--dry-run")...) + c.must("schedule", "list"); strings.Count(out, "weekly") != 1 {
		t.Errorf("a dry run and list printed %q", out)
	}
}

func TestApplySchedules(t *testing.T) {
	c := wholeNode(t)
	apply := func(manifest, want string, flags ...string) {
		t.Helper()
		code, out, stderr := c.pipe("source: shop\n"+manifest, append([]string{"apply", "-f", "-", "-o", "json"}, flags...)...)
		got := ""
		for line := range strings.Lines(out) {
			var change scheduleChange
			if err := json.Unmarshal([]byte(line), &change); err != nil {
				t.Fatal(err)
			}
			got += signs[change.Change] + change.Schedule
		}
		if got != want || (code == 0) != (want != "") {
			t.Fatalf("%q gave %q, want %q; exit %d, %s", manifest, got, want, code, stderr)
		}
	}
	const a = "schedules:\n- name: a\n  topic: t\n  cron: 0 9 * * MON\n  body: '{\"n\": 1}'\n  headers: {X-Version: 1.10}\n"
	const b = "- {name: b, topic: t, cron: '@daily', missed: all}\n"
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	subscription := "subscriptions:\n- {topic: t, consumerGroup: g, url: '" + endpoint.URL + "', paused: true}\n"
	c.must("schedule", "create", "by-hand", "--topic", "t", "--cron", "@yearly")

	// A mistake anywhere changes nothing.
	apply(subscription+a+"- {name: b, topic: t, cron: 61 * * * *}\n", "")
	apply("subscriptions:\n- {topic: t, consumerGroup: g, url: nowhere}\n"+a, "")
	apply(a+b+b, "")
	apply(a+"- {topic: t, cron: '@daily'}\n", "")
	apply(a+b, "+a+b", "--dry-run")
	apply(subscription+a+b, "++a+b")
	if s := c.schedule("a"); *s.Body != `{"n": 1}` || s.Headers["x-version"] != "1.10" || s.Source != "shop" {
		t.Errorf("stored %+v", s)
	}

	c.must("schedule", "pause", "a")
	apply(a+b, "=a=b")
	apply(subscription+a+"  paused: false\n", "=~a-b", "--prune")
	apply(subscription, "=-a", "--prune")
	c.schedule("by-hand")
}
