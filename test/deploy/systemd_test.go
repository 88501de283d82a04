package deploy

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"tercet.dev/tercet/test/harness"
)

// TestUnitRestartsAfterTemporaryFailures compares the exit codes of real processes with the unit's list.
func TestUnitRestartsAfterTemporaryFailures(t *testing.T) {
	t.Parallel()
	unit := readDeployFile(t, "../examples/tercet.service")
	final := strings.Fields(regexp.MustCompile(`(?m)^RestartPreventExitStatus=(.*)`).FindStringSubmatch(unit)[1])
	expect := func(what string, p *harness.Process, restart bool) {
		t.Helper()
		code, err := p.WaitExit(time.Minute)
		if err != nil || code == 0 || slices.Contains(final, strconv.Itoa(code)) == restart {
			t.Errorf("%s: exit code %d (%v), and systemd does not restart after %v:\n%s", what, code, err, final, p.Log())
		}
	}
	start := func(args ...string) *harness.Process {
		dir := t.TempDir()
		return harness.StartProcess(t, filepath.Join(dir, "log"), dir, nil,
			append([]string{harness.Binary(t), "server", "--node-id=n1", "--peer=" + harness.FreeAddr(t), "--insecure"}, args...)...)
	}
	// No machine has an address of this documentation range.
	expect("an unassigned address", start("--data=data", "--http=203.0.113.77:7300"), true)

	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	expect("a data directory in use", start("--data="+n.Data, "--http="+harness.FreeAddr(t)), false)
	// The Go runtime ends the process as it does after a panic.
	if err := n.Process().Signal(syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	expect("a crash", n.Process(), true)
}

// TestBackupUnit runs the backup unit's commands twice with encryption, then checks the cluster's record and restores the result.
func TestBackupUnit(t *testing.T) {
	t.Parallel()
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	binary, dest, key := harness.Binary(t), t.TempDir(), filepath.Join(t.TempDir(), "backup.key")
	writeFile(t, key, identity.String()+"\n")
	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	env := []string{"TERCET_SERVER=" + n.URL()}
	settings := map[string]string{"BACKUP_DEST": dest, "BACKUP_KEEP": "1", "BACKUP_OPTIONS": "--encrypt-to " + identity.Recipient().String()}
	commands := regexp.MustCompile(`(?m)^ExecStart=tercet (.*)`).FindAllStringSubmatch(readDeployFile(t, "../examples/tercet-backup.service"), -1)
	for _, command := range slices.Concat(commands, commands) {
		run(t, env, append([]string{binary}, strings.Fields(os.Expand(command[1], func(name string) string { return settings[name] }))...)...)
	}
	if out := run(t, nil, binary, "backup", "verify", dest, "--identity", key, "-o", "json"); !strings.Contains(out, `"verified":1`) {
		t.Errorf("want one backup after two runs: %s", out)
	}
	client := n.NewClient()
	defer client.Close()
	if a := client.Do(t.Context(), "GET", "/v1/backup/last", nil, nil); !strings.Contains(string(a.Body), `"encrypted":true`) {
		t.Errorf("the cluster's record: %v", a)
	}
	run(t, nil, binary, "backup", "restore", "--live", dest, "--identity", key, "--data", t.TempDir())
}
