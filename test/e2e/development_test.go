package e2e

import (
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestSDKInDevelopment follows the migration guide's section on development.
func TestSDKInDevelopment(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	c := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--push-allow", "127.0.0.0/8"}})
	runNode(t, "development.test.mjs", 1, sdkNodes(c.Nodes[0]))
}
