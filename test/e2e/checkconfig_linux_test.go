//go:build !portable

package e2e

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"tercet.dev/tercet/test/harness"
)

func TestCheckConfigNamesAnUnreadableDirectory(t *testing.T) {
	binary, err := os.Open(harness.Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	defer binary.Close()
	dir := t.TempDir()
	os.Chmod(dir, 0)
	defer os.Chmod(dir, 0o700)
	// The other user may not be able to reach the binary by its path.
	cmd := exec.Command("/proc/self/fd/3", "server", "--check-config", "--node-id", "n1", "--data", dir, "--peer", "0.0.0.0:7001", "--peers", "n1=127.0.0.1:7001")
	cmd.ExtraFiles, cmd.Dir = []*os.File{binary}, "/"
	if os.Getuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "user who owns") || strings.Contains(string(out), "--insecure") {
		t.Errorf("%v: %s", err, out)
	}
}
