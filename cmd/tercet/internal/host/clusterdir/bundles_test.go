package clusterdir

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

// A host refuses a bundle that is older than its last one, so each has the time of its writing.
func TestBundlesAreDated(t *testing.T) {
	d, _ := mustInit(t, t.TempDir(), options())
	before := time.Now()
	if err := d.WriteBundle(d.Nodes[0], ""); err != nil {
		t.Fatal(err)
	}
	text, _ := os.ReadFile(d.Path("n1.bundle"))
	b, err := bundle.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	if b.Created.Before(before) || b.Created.After(time.Now()) || b.Directory != d.ID || b.Install != nil {
		t.Errorf("a renewal of %s from %v, written after %v", b.Directory, b.Created, before)
	}
}

func TestParseRefusesABundle(t *testing.T) {
	_, all := mustInit(t, t.TempDir(), options())
	for i, c := range []struct {
		change func(*bundle.Bundle)
		want   string
	}{
		{func(b *bundle.Bundle) { b.Format = bundle.FormatLatest + 1 }, "newer release"},
		{func(b *bundle.Bundle) { b.Format-- }, "not a complete bundle"},
		{func(b *bundle.Bundle) { b.Directory = "" }, "not a complete bundle"},
		{func(b *bundle.Bundle) { b.Key = all[1].Key }, "does not match"},
		{func(b *bundle.Bundle) { b.Install, b.Node.ID = nil, "../n1" }, "not a node ID"},
		{func(b *bundle.Bundle) { b.Node.Generation++ }, "is missing"},
		{func(b *bundle.Bundle) { b.Install.Nodes = b.Install.Nodes[:1] }, "is missing"},
		{func(b *bundle.Bundle) { b.Install.BackupToken = "" }, "is missing"},
		{func(b *bundle.Bundle) { b.Install.Backup.Recipient = "" }, "is missing"},
		{func(b *bundle.Bundle) { b.Install.Nodes[1].ID = "n3" }, "its own ID"},
		{func(b *bundle.Bundle) { b.Install.PeerToken = "x" }, "damaged"},
		{func(b *bundle.Bundle) { b.Install.Backup.Destination = "a b" }, "--backup"},
	} {
		text, _ := json.Marshal(all[0])
		b, _ := bundle.Parse(text)
		c.change(b)
		text, _ = json.Marshal(b)
		if _, err := bundle.Parse(text); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("case %d: got %v, want %q", i, err, c.want)
		}
	}
	text, _ := json.Marshal(all[0])
	if _, err := bundle.Parse(append(text[:len(text)-1], `,"install":{"valkey":1}}`...)); err == nil {
		t.Error("a field of the wrong type is accepted")
	}
}
