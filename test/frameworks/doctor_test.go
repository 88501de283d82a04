//go:build integration

package frameworks

import (
	"os/exec"
	"regexp"
	"testing"

	"tercet.dev/tercet/test/harness"
)

func doctor(t *testing.T, n *harness.Node) string {
	text, _ := exec.Command(harness.Binary(t), "doctor", "--server", n.URL()).CombinedOutput() // other checks may fail on a busy machine
	return string(text)
}

func TestDoctorReportsARefusedFlush(t *testing.T) {
	n := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--flush-databases", "2,3"}}).Nodes[0]
	ask(n.Valkey, "-n", "1", "FLUSHDB")
	if got := ask(n.Valkey, "-n", "3", "FLUSHDB"); got != "OK" {
		t.Error(got)
	}
	want := regexp.MustCompile(`warn +valkey .*: FLUSHDB in database 1 \(calls: 1\)\n.* add 1 to --flush-databases`)
	if report := doctor(t, n); !want.MatchString(report) {
		t.Error(report)
	}
}
