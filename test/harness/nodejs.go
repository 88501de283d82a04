package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// UseNode puts at least this major version of Node.js on PATH, from conda-forge if the installed one is older.
func UseNode(t *testing.T, major int) {
	if exec.Command("node", "-e", fmt.Sprintf("process.exit(parseInt(process.versions.node) < %d ? 1 : 0)", major)).Run() == nil {
		return
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	prefix := filepath.Join(cache, "tercet", fmt.Sprint("conda-node-", major))
	if _, err := os.Stat(filepath.Join(prefix, "bin", "node")); err != nil {
		install := exec.Command("micromamba", "create", "--quiet", "--yes", "--prefix", prefix, "--channel", "conda-forge", fmt.Sprint("nodejs=", major))
		if out, err := install.CombinedOutput(); err != nil {
			t.Fatalf("this test needs Node.js %d, or micromamba to install it: %v\n%s", major, err, out)
		}
	}
	t.Setenv("PATH", filepath.Join(prefix, "bin")+":"+os.Getenv("PATH"))
}
