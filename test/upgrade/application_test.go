package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// Release 0.5.0 has renamed a route, and so has set messages aside. The first apply afterwards records the application.
func TestApplicationOfRelease050(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, options(1, harness.BinaryOfRelease(t, "0.5.0")))
	n, file := c.Leader(), filepath.Join(t.TempDir(), "tercet.yaml")
	s := connect(t, n)
	createAdmin(s)
	deploy := func(deployment, group string) (secret string) {
		manifest := fmt.Sprintf("source: shop\nsubscriptions: [{topic: t, consumerGroup: %s, deploymentId: %s, url: 'https://app.invalid/%[2]s', "+
			"ordered: true, paused: true}]", group, deployment)
		if err := os.WriteFile(file, []byte(manifest), 0o600); err != nil {
			t.Fatal(err)
		}
		return string(regexp.MustCompile(`whsec_[^"]+`).Find(s.cli("apply --prune -o json -f " + file)))
	}
	send := func(deployment, body string) {
		s.publish("t", body, "Vqs-Deployment-Id", deployment, "Tercet-Key", "k")
	}
	receive := func(group, deployment string, bodies ...string) {
		t.Helper()
		s.drain("t", group, map[string]string{"Vqs-Deployment-Id": deployment}, bodies...)
	}
	restart := func() {
		n.Stop()
		n.Binary = harness.Binary(t)
		n.Start()
		n.WaitReady()
		s = connect(t, n)
	}
	deploy("dpl_0", "first")
	send("dpl_0", "finished")
	receive("first", "dpl_0", "finished")
	deploy("dpl_1", "first") // deletes dpl_0 without a trace
	send("dpl_1", "earlier")
	secret := deploy("dpl_2", "second")
	send("dpl_2", "two")
	send("dpl_1", "later")

	restart()
	s.cli("cluster finalize")
	if kept := deploy("dpl_3", "second"); kept != secret || secret == "" {
		t.Errorf("the secret %q became %q", secret, kept)
	}
	send("dpl_1", "latest")
	send("dpl_3", "three")
	deploy("dpl_4", "third")
	send("dpl_4", "four")
	restart()
	receive("third", "dpl_4", "four")
	receive("second", "dpl_2", "two")
	receive("second", "dpl_3", "three")
	receive("first", "dpl_1", "earlier", "later", "latest")
	receive("second", "dpl_1", "earlier", "later", "latest")
	receive("second", "dpl_0", "finished")
	s.call("POST /v1/clock/advance", `{"seconds":700000,"waitSeconds":0}`)
	for _, g := range decode[wire.Groups](t, s.call("GET /v1/topics/t/groups", "")).Groups {
		if g.Depth+g.Lost > 0 {
			t.Errorf("group %s has a depth of %d and has lost %v", g.Name, g.Depth, g.LostByReason)
		}
	}
	if left := decode[wire.Subscriptions](t, s.call("GET /v1/subscriptions", "")).Subscriptions; len(left) != 1 {
		t.Errorf("want only dpl_4 subscribed: %+v", left)
	}
}
