package harness

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func buildRelease(version string) (string, error) {
	root, err := ModuleRoot()
	if err != nil {
		return "", err
	}
	var stderr strings.Builder
	cmd := exec.Command(filepath.Join(root, ".ci", "released"), "binary", version)
	cmd.Stderr = &stderr
	path, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("build the released binary: %w\n%s", err, &stderr)
	}
	return strings.TrimSpace(string(path)), nil
}

// releaseBuilds maps a version to its memoized buildRelease.
var releaseBuilds sync.Map

// ReleasedBinary returns the path of the latest release's binary, like BinaryOfRelease.
func ReleasedBinary(tb testing.TB) string {
	tb.Helper()
	return BinaryOfRelease(tb, "")
}

// BinaryOfRelease returns the path of the binary of a release that .ci/released lists. It is built from git history on
// first use and cached outside the tree, so it needs a full clone: call it from integration tests only.
func BinaryOfRelease(tb testing.TB, version string) string {
	tb.Helper()
	testenv.Requires(tb, "git history")
	build, _ := releaseBuilds.LoadOrStore(version, sync.OnceValues(func() (string, error) { return buildRelease(version) }))
	path, err := build.(func() (string, error))()
	if err != nil {
		tb.Fatal(err)
	}
	return path
}
