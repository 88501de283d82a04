package upgrade

import (
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/test/harness"
)

// TestBackupHoldsAllState backs up a running node that has every kind of state, restores it with the command line, lets a
// second node join with the restored CA, restarts both, and checks the state on the node that joined.
//
//tier:slow
func TestBackupHoldsAllState(t *testing.T) {
	t.Parallel()
	binary, dest := harness.Binary(t), t.TempDir()
	datasets := latest.datasets(t)
	original := latest.startOnData(t, binary).Nodes[0]
	s := connect(t, original)
	if a := s.http.Do(t.Context(), "POST", "/v1/backup", map[string]string{"Authorization": "Bearer " + datasets[0].token()}, nil); a.Status != http.StatusForbidden {
		t.Errorf("a backup without the admin scope: %v", a)
	}
	s.cli("cluster finalize")
	datasets = append(datasets, populate(s, "finalized"))
	for _, d := range datasets {
		d.record(s)
	}
	id := decode[struct{ ID string }](t, s.cli("backup create --allow-plaintext -o json "+dest)).ID
	s.close()
	original.Kill()
	for command, want := range map[string]string{"list": id, "verify": "verified 1 backup", "prune": "leaving 1 backup"} {
		if out := string(run(t, binary, nil, "backup", command, dest)); !strings.Contains(out, want) {
			t.Errorf("backup %s: %q, want %q", command, out, want)
		}
	}

	c := harness.New(t, options(2, binary))
	n1, n2 := c.Nodes[0], c.Nodes[1]
	run(t, binary, nil, "backup", "restore", "--live", dest, "--data", n1.Data)
	n1.StartWith()
	n1.WaitReady()
	s = connect(t, n1)
	n2.StartWith("--join", n1.Peer, "--peer-token", strings.TrimSpace(string(s.cli("cluster token create n2"))))
	s.cli("cluster add n2")
	s.close()
	c.WaitInSync(c.Zones()...)
	for _, n := range c.Nodes {
		n.Kill()
	}
	for _, n := range c.Nodes {
		n.StartWith()
	}
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
	s = connect(t, n2)
	for _, d := range datasets {
		d.compare(s)
	}
	use(s, datasets...)
}

// TestReleasedBackupRestores verifies and restores a backup that a release made, and adds a backup to it.
//
//tier:slow
func TestReleasedBackupRestores(t *testing.T) {
	t.Parallel()
	forEachRelease(t, releases[1:], testBackupRestores) // the first has no backups
}

func testBackupRestores(t *testing.T, r release) {
	binary, dest := harness.Binary(t), t.TempDir()
	if err := extract(r.file(backupFile), dest); err != nil {
		t.Fatal(err)
	}
	c := harness.New(t, options(1, binary))
	n := c.Nodes[0]
	run(t, binary, nil, "backup", "restore", "--live", dest, "--data", n.Data)
	n.StartWith()
	c.WaitInSync(c.Zones()...)
	s, datasets := connect(t, n), r.datasets(t)
	if level, want := featureLevel(s), max(r.level, feature.Level9); level != want {
		t.Errorf("feature level %d after the restore, want %d", level, want)
	}
	for _, d := range datasets {
		d.compare(s)
	}
	s.cli("cluster finalize")
	use(s, datasets...)

	s.cli("backup create " + dest)
	if out := string(run(t, binary, nil, "backup", "verify", dest)); !strings.Contains(out, "verified 2 backups") {
		t.Errorf("backup verify: %q", out)
	}
}
