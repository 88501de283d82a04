package e2e

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestRunningNodeIsReplacedOnlyByForce(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	followers, leader := c.Followers()
	args := []string{"cluster", "replace", followers[0].ID, "--server", leader.URL()}
	if _, text, code := tercet(t, time.Minute, args...); code != 4 || !strings.Contains(text, "is running, so nothing was changed") {
		t.Errorf("exit code %d: %s", code, text)
	}
	c.WaitInSync(c.Zones()...)
	if _, text, code := tercet(t, time.Minute, append(args, "--force")...); code != 0 || !strings.Contains(text, "can join now") {
		t.Errorf("with --force, exit code %d: %s", code, text)
	}
}
