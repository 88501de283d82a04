package console

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestBrowser runs browser/flows.test.js in headless Chromium against the three processes of tercet dev.
func TestBrowser(t *testing.T) {
	testenv.Integration(t)
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("this test needs Chromium: %v; see `make deps`", err)
	}
	harness.InstallPackages(t, ".")
	dir := t.TempDir()
	ports := func() string { return strconv.Itoa(harness.FreePorts(t, 3)) }
	dev := harness.StartProcess(t, filepath.Join(dir, "dev.log"), "", nil, harness.Binary(t), "dev", "-o", "json",
		"--data", filepath.Join(dir, "data"), "--http-port", ports(), "--peer-port", ports(), "--valkey-port", ports())
	t.Cleanup(func() {
		dev.Signal(syscall.SIGINT)
		dev.WaitExit(time.Minute)
	})
	var cluster string
	harness.Until(t, time.Minute, "tercet dev to print its nodes", func() error {
		for line := range strings.Lines(dev.Log()) {
			if cluster = line; strings.HasPrefix(line, "{") && strings.HasSuffix(line, "\n") {
				return nil
			}
		}
		return errors.New(dev.Log())
	})
	node := exec.CommandContext(t.Context(), "node", "--test-reporter=spec", "browser/flows.test.js")
	node.Env = append(os.Environ(), "CHROMIUM="+chromium, "CLUSTER="+cluster)
	out, err := node.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
}
