//go:build integration

package frameworks

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// TestRealSizes runs operations that exceed one log entry through a follower. The drivers assert the results.
func TestRealSizes(t *testing.T) {
	t.Parallel()
	harness.InstallPackages(t, "bullmq")
	_, follower := addresses(t)
	env := []string{"VALKEY_URL=" + url(follower, 0)}
	t.Log(output(t, env, "node", "bullmq/sizes.js", fmt.Sprint(harness.Scale(20_000, 200_000))))
	output(t, env, pypi(t, "python/sizes.py")...)
}
