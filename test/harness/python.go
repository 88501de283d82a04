package harness

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// PythonBin returns the bin directory of a Python environment with the packages of dir's requirements.txt, which it installs if
// necessary. dir is relative to the repository's root.
func PythonBin(tb testing.TB, dir string) string {
	tb.Helper()
	testenv.Requires(tb, "Python")
	root, err := ModuleRoot()
	if err != nil {
		tb.Fatal(err)
	}
	install := exec.Command(filepath.Join(root, ".ci", "venv"), dir)
	install.Stderr = tb.Output()
	bin, err := install.Output()
	if err != nil {
		tb.Fatalf("this test needs Python >= 3.15 with venv: %v; see `make deps`", err)
	}
	return strings.TrimSpace(string(bin))
}
