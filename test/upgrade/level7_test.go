package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// deploy applies the manifest of the dataset's application, and returns its signing secret.
func (d *dataset) deploy(s *session, deployment, route string) string {
	file := filepath.Join(s.t.TempDir(), "tercet.yaml")
	manifest := fmt.Sprintf("source: $shop\nsubscriptions: [{topic: $app, consumerGroup: %s, deploymentId: $%s, "+
		"url: 'https://app.invalid/%[2]s', paused: true}]", route, deployment)
	if err := os.WriteFile(file, []byte(d.expand(manifest)), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return string(regexp.MustCompile(`whsec_[^"]+`).Find(s.cli("apply --prune -o json -f " + file)))
}

// populateLevel7 adds an application with a renamed route, a message that will be parked undelivered, and a confirmed held pop.
func (d *dataset) populateLevel7(s *session) {
	x := d.expand
	d.deploy(s, "v1", "first")
	s.publish(x("$app"), "one", "Vqs-Deployment-Id", x("$v1"))
	s.command(x("SET $app-secret ") + d.deploy(s, "v2", "second"))
	s.publish(x("$app"), "two", "Vqs-Deployment-Id", x("$v2"))

	s.call("POST /v1/subscriptions", x(`{"topic":"$undelivered","consumerGroup":"hook","url":"https://app.invalid/hook",`+
		`"paused":true,"park":true,"maxDeliveries":3}`))
	s.publish(x("$undelivered"), "never pushed", "Vqs-Retention-Seconds", "60")

	for _, line := range []string{"CONFIG SET at-least-once-pops jobs:*", "RPUSH jobs:$list done waiting", "LPOP jobs:$list", "PING"} {
		s.command(x(line))
	}
	d.reads = append(d.reads, "GET /v1/topics/$app/groups", "GET /v1/topics/$undelivered/groups",
		"GET /v1/topics/$undelivered/groups/hook/parked", "CONFIG GET at-least-once-pops", "LRANGE jobs:$list 0 -1")
}

func (d *dataset) useLevel7(s *session) {
	x := d.expand
	if secret, want := d.deploy(s, "v3", "second"), s.command(x("GET $app-secret")); secret != want {
		s.t.Errorf("the route's secret is %q, and was %q", secret, want)
	}
	for _, g := range decode[wire.Groups](s.t, s.call(x("GET /v1/topics/$app/groups"), "")).Groups {
		if g.Depth != 1 {
			s.t.Errorf("group %s is owed %d messages, want only that of the deployment with its route", g.Name, g.Depth)
		}
	}
	s.drain(x("$app"), "first", map[string]string{"Vqs-Deployment-Id": x("$v1")}, "one")
	s.drain(x("$app"), "second", map[string]string{"Vqs-Deployment-Id": x("$v2")}, "two")

	s.cli(x("parked redrive $undelivered hook --all"))
	s.drain(x("$undelivered"), "hook", nil, "never pushed")
}

// holdPop leaves a pop unconfirmed, if the node is killed within a second.
func holdPop(s *session) {
	s.command("RPUSH jobs:held job")
	if r, err := resptest.Dial(s.t, s.node.Valkey).Do("LPOP", "jobs:held"); r.Text != "job" {
		s.t.Fatalf("LPOP: %+v, %v", r, err)
	}
}

func expectHeldPop(s *session) {
	testenv.Eventually(s.t, "the held element to return", func() bool { return fmt.Sprint(s.command("LRANGE jobs:held 0 -1")) == "[job]" })
}

// correctDate stores a message under a date that is a day ahead, and resets the date.
func correctDate(t *testing.T, n *harness.Node) {
	restart := func(offset time.Duration) *session {
		n.Kill()
		n.ClockOffset = offset
		n.StartWith("--virtual-clock=false") // a virtual date is never lowered
		n.WaitReady()
		return connect(t, n)
	}
	restart(24 * time.Hour).command("XADD dated * when ahead")
	s := restart(0)
	s.cli("cluster reset-date")
	s.command("SET dated-seek " + time.Now().Add(30*time.Minute).UTC().Format(time.RFC3339))
}

// expectCorrectedDate seeks past the message of correctDate, whose own timestamp is later than the seek's.
func expectCorrectedDate(s *session) {
	s.command("XADD dated * when later")
	s.call("PUT /v1/topics/dated/groups/g", fmt.Sprintf(`{"start":{"at":"time","time":%q}}`, s.command("GET dated-seek")))
	if got := s.consume("dated", "g", nil); len(got) != 1 || s.command("XLEN dated") != int64(2) {
		s.t.Errorf("the seek finds %q, want only the later message", got)
	}
}
