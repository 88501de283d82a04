package harness

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// installing is held by the test that looks after a folder's packages: others need the same ones.
var installing sync.Mutex

// InstallPackages installs the Node packages that a folder's lock file names, unless they are installed.
func InstallPackages(tb testing.TB, dir string) {
	tb.Helper()
	testenv.Requires(tb, "Node.js")
	for _, name := range []string{"node", "npm"} {
		if _, err := exec.LookPath(name); err != nil {
			tb.Fatalf("this test needs Node.js >= 26 with npm: %v; see `make deps`", err)
		}
	}
	installing.Lock()
	defer installing.Unlock()
	lock, err := os.ReadFile(filepath.Join(dir, "package-lock.json"))
	if err != nil {
		tb.Fatal(err)
	}
	stamp := filepath.Join(dir, "node_modules", ".installed") // `make deps` writes it as well
	if have, err := os.ReadFile(stamp); err == nil && bytes.Equal(have, lock) {
		return
	}
	// Not npm ci: some packages have one for each platform, and a registry need not have those of the others.
	install := exec.Command("npm", "install", "--no-save", "--no-audit", "--no-fund", "--loglevel=error")
	install.Dir = dir
	if text, err := install.CombinedOutput(); err != nil {
		tb.Fatalf("npm install in %s: %v\n%s", dir, err, text)
	}
	if err := os.WriteFile(stamp, lock, 0o600); err != nil {
		tb.Fatal(err)
	}
}
