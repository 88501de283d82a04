package harness

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"tercet.dev/tercet/internal/testenv"
)

var buildReleased = sync.OnceValues(func() (string, error) {
	root, err := ModuleRoot()
	if err != nil {
		return "", err
	}
	var stderr strings.Builder
	cmd := exec.Command(filepath.Join(root, ".ci", "released"), "binary")
	cmd.Stderr = &stderr
	path, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("build the released binary: %w\n%s", err, &stderr)
	}
	return strings.TrimSpace(string(path)), nil
})

// ReleasedBinary returns the path of the last release's binary. It is built from git history on first use and cached
// outside the tree, so it needs a full clone: call it from integration tests only.
func ReleasedBinary(tb testing.TB) string {
	tb.Helper()
	testenv.Requires(tb, "git history")
	path, err := buildReleased()
	if err != nil {
		tb.Fatal(err)
	}
	return path
}
