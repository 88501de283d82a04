// Package deploy tests the files in the top-level directory deploy with real nodes.
package deploy

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// run runs a program in the repository root and returns its standard output.
func run(t *testing.T, env []string, argv ...string) string {
	t.Helper()
	out, err := try(env, argv...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// try is run for a program that may fail. The error includes its output.
func try(env []string, argv ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(argv[0], argv[1:]...) // not t.Context: clean-ups use it too
	cmd.Dir, cmd.Env, cmd.Stderr = "../..", append(harness.Environment(), env...), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(argv, " "), err, out, &stderr)
	}
	return string(out), err
}

// readDeployFile returns a file below deploy.
func readDeployFile(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("../../deploy", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// writeFile writes a world-readable file and creates its directory.
func writeFile(t *testing.T, path, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}
