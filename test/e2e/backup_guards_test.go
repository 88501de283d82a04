package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"filippo.io/age"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestRestoreDoesNotChooseBetweenClusters(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	dest, data := t.TempDir(), t.TempDir()
	var ids []string
	for range 2 {
		n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
		out := runCLI(t, 0, "backup create --allow-plaintext %s --server %s", dest, n.URL())
		ids = append(ids, regexp.MustCompile(`created backup (\S+)`).FindStringSubmatch(out)[1])
	}
	for _, cell := range []string{"", "--cell 0"} {
		out := runCLI(t, 2, "backup restore --live %s --data %s %s", dest, data, cell)
		if !strings.Contains(out, "--id "+ids[0]) || !strings.Contains(out, "--id "+ids[1]) {
			t.Errorf("the error does not offer both of %v: %s", ids, out)
		}
	}
	for _, choice := range []string{"", "--live --rehearsal"} {
		runCLI(t, 2, "backup restore %s --data %s --id %s %s", dest, data, ids[0], choice)
	}
	runCLI(t, 0, "backup restore --live %s --data %s --id %s", dest, data, ids[0])

	if err := os.Truncate(filepath.Join(dest, "backups", ids[0]+".json"), 10); err != nil {
		t.Fatal(err)
	}
	runCLI(t, 4, "backup restore --live %s --data %s", dest, t.TempDir())
}

func TestPlaintextBackupNeedsAChoice(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	dest := t.TempDir()
	create := func(code int, n *harness.Node, flags string) (files int) {
		t.Helper()
		runCLI(t, code, "backup create %s --server %s %s", dest, n.URL(), flags)
		stored, _ := filepath.Glob(dest + "/*/*")
		return len(stored)
	}
	a := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	b := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	encrypt := "--encrypt-to " + identity.Recipient().String()
	if create(4, a, "") != 0 {
		t.Error("a refused first backup stored files")
	}
	if files := create(0, a, encrypt); create(4, a, "") != files || create(4, b, "") != files {
		t.Error("a refused backup stored files")
	}
	create(0, b, "--allow-plaintext")
	create(4, a, "")
	create(0, a, encrypt)
	create(0, b, "")

	dest = t.TempDir() // a timer goes on with what its destination has, also for a restored cluster
	create(0, a, "--allow-plaintext")
	create(0, a, "")
	create(0, b, "")
}
