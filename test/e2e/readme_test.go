package e2e

import (
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// TestReadme runs the README's quick start up to `make test`, and compares the output with the README's.
func TestReadme(t *testing.T) {
	testenv.Integration(t)
	quickStart, _, ok := strings.Cut(repositoryFile(t, "README.md"), "```sh\nmake test")
	if !ok {
		t.Fatal("the README has no block that begins with `make test`")
	}
	followSteps(t, quickStart)
}
