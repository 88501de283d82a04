package clusterdir

import (
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

func mustRestore(t *testing.T, d *Dir, hosts ...string) (all []*bundle.Bundle) {
	t.Helper()
	nodes, err := d.NodesToRestore(hosts)
	if err != nil {
		t.Fatal(err)
	}
	identities, err := d.Identities(nil)
	if err == nil {
		err = d.BeginRestore(nodes, "", identities)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range d.Nodes {
		all = append(all, d.readBundle(n))
	}
	return all
}

func TestRestoreHasNewSecretsAndKeepsThemWhenRepeated(t *testing.T) {
	d, founding := mustInit(t, t.TempDir(), options())
	first := mustRestore(t, d, "q4", "q5", "q6")
	d, err := Open(d.path)
	if err != nil || d.Format != formatRestoring {
		t.Fatalf("%+v, %v", d, err)
	}
	second := mustRestore(t, d, "q4", "q5", "q7")
	for i, b := range second {
		in := b.Install
		if in.PeerToken == founding[i].Install.PeerToken || in.BackupToken == founding[i].Install.BackupToken {
			t.Errorf("%s has a secret of the lost cluster", b.Node.ID)
		}
		if in.PeerToken != first[0].Install.PeerToken || in.BackupToken != first[i].Install.BackupToken || b.Node.Generation != 1 {
			t.Errorf("%s changed in the repetition", b.Node.ID)
		}
		if b.Format != bundle.FormatLatest || in.Restore == nil || b.Restores() != (i == 0) {
			t.Errorf("%s has format %d, and %+v", b.Node.ID, b.Format, in.Restore)
		}
	}
	if old := second[0].Install.Restore.OldNodes; !slices.Equal(old, founding[0].Install.Nodes) {
		t.Errorf("the old nodes are %v", old)
	}

	nodes, _ := d.NodesToRestore([]string{"q4", "q7", "q1"})
	var down []string
	for _, n := range d.MustBeDown(nodes) {
		down = append(down, n.Host)
	}
	slices.Sort(down)
	if !slices.Equal(slices.Compact(down), []string{"10.0.0.2", "fd00::3", "q1", "q5", "q7"}) {
		t.Errorf("these must be down: %v", down)
	}
}

// The other two hosts may have joined the earlier first host, and must not continue with that data.
func TestAnotherFirstHostIsAnotherRestore(t *testing.T) {
	d, founding := mustInit(t, t.TempDir(), options())
	first := mustRestore(t, d, "q4", "q5", "q6")
	nodes, _ := d.NodesToRestore([]string{"q7", "q5", "q6"})
	for _, n := range slices.Concat(d.Nodes, founding[0].Install.Nodes) {
		if !slices.Contains(d.MustBeDown(nodes), n) {
			t.Errorf("%s may run", n.Host)
		}
	}
	second := mustRestore(t, d, "q7", "q5", "q6")
	if second[1].Install.PeerToken == first[1].Install.PeerToken {
		t.Error("the founding token is the same")
	}
	if old := second[0].Install.Restore.OldNodes; !slices.Equal(old, founding[0].Install.Nodes) {
		t.Errorf("the old nodes are %v", old)
	}
}

func TestChangeReachesEveryKindOfBundle(t *testing.T) {
	key := func(id string) string { return clitest.File(t, "aws_access_key_id="+id+"\naws_secret_access_key=b\n") }
	o := options()
	o.Backup.Destination, o.CredentialsFile = "s3://acme", key("old")
	d, _ := mustInit(t, t.TempDir(), o)
	d.Finished = true
	oldKey, _ := os.ReadFile(d.Path(BackupKey))
	change := func(c Change) *bundle.Bundle {
		t.Helper()
		if err := d.Change(c); err != nil {
			t.Fatal(err)
		}
		return d.readBundle(d.Nodes[0])
	}
	d.DeleteUsed()

	if b := change(Change{Names: []string{"lb"}}); b.Format != bundle.Format || b.Changes.Any() {
		t.Errorf("new names alone give %+v", b)
	}
	first := change(Change{CredentialsFile: key("new"), NewKey: true})
	second := change(Change{Keep: 30})
	if first.Changes.Keep != 0 || second.Format != bundle.FormatLatest || second.Changes.Keep != 30 ||
		second.Changes.Recipient != d.Backup.Recipient || !strings.Contains(second.Changes.Credentials, "new") {
		t.Errorf("%+v, then %+v", first.Changes, second.Changes)
	}
	d.WriteBundle(d.Nodes[0], "")
	if d.readBundle(d.Nodes[0]).Format != bundle.Format || !d.readBundle(d.Nodes[0]).Changes.Any() {
		t.Error("a renewal must carry the changes, and still work on an older release")
	}

	before := mustRestore(t, d, "q4", "q5", "q6")[0].Install
	after := change(Change{CredentialsFile: key("newest")}).Install
	if after.PeerToken != before.PeerToken || after.Backup.Keep != 30 || !strings.Contains(after.BackupCredentials, "newest") {
		t.Errorf("a change during a restore gives %+v", after.Backup)
	}
	if keys := after.Restore.Identities; strings.Count(keys, "AGE-SECRET-KEY") != 2 || !strings.Contains(keys, string(oldKey)) {
		t.Error("the restore lacks a key")
	}
}

func TestRefusedChangeWritesNothing(t *testing.T) {
	d, _ := mustInit(t, t.TempDir(), options())
	before, _ := os.ReadFile(d.Path(BackupKey))
	for want, c := range map[string]Change{
		"without a scheme": {NewKey: true, Names: []string{"https://lb"}},
		"go to S3":         {NewKey: true, CredentialsFile: "file"},
	} {
		d, _ := Open(d.path)
		err := d.Change(c)
		if after, _ := os.ReadFile(d.Path(BackupKey)); err == nil || !strings.Contains(err.Error(), want) || string(after) != string(before) {
			t.Errorf("want %q and the old key, got %v", want, err)
		}
	}
}

func TestIdentitiesTakeAPastedKey(t *testing.T) {
	d, _ := mustInit(t, t.TempDir(), options())
	want, err := d.Identities(nil)
	if err != nil {
		t.Fatal(err)
	}
	pasted := "  " + strings.ReplaceAll(want, "\n", " \r\n\t")
	if err := os.WriteFile(d.Path(BackupKey), []byte(pasted), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := d.Identities(nil); err != nil || strings.TrimSpace(got) != strings.TrimSpace(want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
}
