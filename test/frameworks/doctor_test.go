//go:build integration

package frameworks

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

func doctor(t *testing.T, n *harness.Node) string {
	text, _ := exec.Command(harness.Binary(t), "doctor", "--server", n.URL()).CombinedOutput() // other checks may fail on a busy machine
	return string(text)
}

// TestDoctorFindsUnheldQueues pastes doctor's command for the real workers of each framework.
func TestDoctorFindsUnheldQueues(t *testing.T) {
	c := harness.Start(t, harness.Options{})
	n := c.Nodes[1]
	wanted := map[string]string{"Sidekiq8": "queue:*", "Sidekiq6": "queue:*", "Celery": "celery*", "RQ": "rq:queue:*"}
	prefixed := framework{name: "RQWithPrefix", pops: true, commands: func(tb testing.TB, _ int) (producer, worker []string) {
		return roles(append([]string{"env", "RQ_KEY_PREFIX=shop"}, pypi(tb, "python/rq_driver.py")...)...)
	}}
	wanted[prefixed.name] = "shop:queue:*"
	for _, f := range append([]framework{prefixed}, frameworks...) {
		if !f.pops {
			continue
		}
		t.Run(f.name, func(t *testing.T) {
			const present = "it's $mine*"
			awaitText(t, "OK", func() string { return ask(n.Valkey, "CONFIG", "SET", "at-least-once-pops", present) })
			d := startDrivers(t, f, url(n.Valkey, 0), url(n.Valkey, 0), 1)
			d.superviseWorkers()
			d.add("1")
			d.await("a job", func() bool { return d.events["ran 1"] > 0 })
			report := doctor(t, c.Nodes[0])
			command := regexp.MustCompile("warn +valkey +workers of .*\n.*`(.*)`").FindStringSubmatch(report)
			if command == nil {
				t.Fatal(report)
			}
			t.Log(command[0])
			output(t, nil, "sh", "-c", command[1])
			if got := ask(n.Valkey, "CONFIG", "GET", "at-least-once-pops"); !strings.HasSuffix(got, "\n"+present+" "+wanted[f.name]) {
				t.Errorf("the setting is %q", got)
			}
			if report := doctor(t, c.Nodes[0]); regexp.MustCompile("warn +valkey").MatchString(report) {
				t.Error(report)
			}
		})
	}
}

func TestDoctorReportsARefusedFlush(t *testing.T) {
	n := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--flush-databases", "2,3"}}).Nodes[0]
	ask(n.Valkey, "-n", "1", "FLUSHDB")
	if got := ask(n.Valkey, "-n", "3", "FLUSHDB"); got != "OK" {
		t.Error(got)
	}
	want := regexp.MustCompile(`warn +valkey .*: FLUSHDB in database 1 \(calls: 1\)\n.* add 1 to --flush-databases`)
	if report := doctor(t, n); !want.MatchString(report) {
		t.Error(report)
	}
}
