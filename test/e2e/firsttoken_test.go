package e2e

import (
	"strings"
	"testing"
	"time"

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
