package e2e

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

//tier:processes
func TestFirstTokenNeedsEveryValkeyPortClosed(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	asked, other := c.Nodes[0], c.Nodes[1]
	run := func(want int, args ...string) string {
		t.Helper()
		_, errs, code := tercet(t, time.Minute, append(args, "--server", asked.URL())...)
		if code != want {
			t.Fatalf("%q: exit %d, want %d: %s", args, code, want, errs)
		}
		return errs
	}
	create := []string{"token", "create", "root", "--scope", "admin"}
	refused := func(open ...*harness.Node) {
		t.Helper()
		errs, _, _ := strings.Cut(run(exitPrecondition, create...), "hint:")
		for _, n := range open {
			if !strings.Contains(errs, n.Valkey) {
				t.Errorf("the refusal does not name %s: %s", n.Valkey, errs)
			}
		}
		if strings.Count(errs, "127.") != len(open) {
			t.Errorf("want %d ports: %s", len(open), errs)
		}
	}
	c.WaitInSync(c.Zones()...)
	refused(c.Nodes...)
	other.Stop()
	c.WaitInSync(asked.Zone, c.Nodes[2].Zone)
	refused(c.Nodes...)

	run(0, "user", "set", "default", "off")
	other.StartWith("--valkey-acl", fileWith(t, "user default on nopass ~* +@all\n"))
	other.WaitReady()
	c.WaitInSync(c.Zones()...)
	refused(other)
	other.Stop()
	c.WaitInSync(asked.Zone, c.Nodes[2].Zone)
	run(0, create...)
}

//tier:processes
func TestConfiguredTokenClosesOnlyANewClustersValkeyPorts(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const token = "configured-token-0123456789"
	args := []string{"--config", fileWith(t, fmt.Sprintf("auth: {tokens: [{name: c, sha256: %x, scopes: [admin]}]}", sha256.Sum256([]byte(token))))}
	expect := func(n *harness.Node, want string) {
		t.Helper()
		if r, err := resptest.Dial(t, n.Valkey).Do("TYPE", "orders"); err != nil || !strings.HasPrefix(r.Text, want) {
			t.Errorf("%s: %q, %v; want %s", n.ID, r.Text, err, want)
		}
	}
	for _, n := range harness.Start(t, harness.Options{Args: args, Token: token}).Nodes {
		expect(n, "NOAUTH")
	}

	running := harness.Start(t, harness.Options{Nodes: 1, Token: token}).Nodes[0]
	running.Stop()
	running.StartWith(args...)
	running.WaitReady()
	expect(running, "none")
}
