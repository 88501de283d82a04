package hostsetup

import (
	"os"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

// founding returns n1's bundle from a directory, whose secrets have its name.
func founding(t *testing.T, directory string, created time.Time) *bundle.Bundle {
	b := renewal(t, created, time.Hour)
	b.Directory = directory
	b.Install = &bundle.Install{Nodes: bundle.Nodes{b.Node}, AdminSHA256: hash(directory), Backup: bundle.Backup{Recipient: "age1" + directory}}
	return b
}

func TestAdopt(t *testing.T) {
	h, _ := InDirectory(t.TempDir(), t.Logf)
	lost, found := founding(t, "lost", installedAt), founding(t, "found", installedAt.Add(time.Hour))
	refused := func(b *bundle.Bundle, why string) {
		t.Helper()
		files := func() string { return read(h.Config) + read(h.path(environmentName)) + read(h.path(recordName)) }
		before := files()
		if err := h.Adopt(t.Context(), b); cli.ExitCode(err) != cli.ExitPrecondition || !strings.Contains(err.Error(), why) || files() != before {
			t.Errorf("got %v, want a refusal with %q that changes nothing", err, why)
		}
	}
	refused(found, "has no node")
	r, _ := h.readRecord()
	if _, err := h.writeFiles(append(append(h.certificateFiles(lost), h.backupFiles(lost, 7)...), h.configFile(t.Context(), lost)), r, lost); err != nil {
		t.Fatal(err)
	}
	config := read(h.Config) + "region: mine\n"
	os.WriteFile(h.path(environmentName), []byte(strings.Replace(read(h.path(environmentName)), "age1lost", "age1lost --encrypt-to age1mine", 1)), 0o600)
	os.WriteFile(h.Config, []byte(strings.Replace(config, "name: admin", "name: root", 1)), 0o600)
	refused(found, "no token named admin")
	os.WriteFile(h.Config, []byte(config), 0o600)
	other := *found
	other.Node.ID = "n2"
	refused(&other, "this host runs n1")
	refused(renewal(t, installedAt, time.Hour), "needs a bundle from")

	for range 2 {
		if err := h.Adopt(t.Context(), found); err != nil {
			t.Fatal(err)
		}
		options := variable(read(h.path(environmentName)), "BACKUP_OPTIONS")
		if !strings.HasPrefix(options, "--encrypt-to age1found --encrypt-to age1mine --skip") {
			t.Errorf("the timer has %s", options)
		}
		if read(h.Config) != strings.Replace(config, hash("lost"), hash("found"), 1) || read(h.path("tls.crt")) != lost.Cert {
			t.Errorf("want only another admin token in:\n%s", read(h.Config))
		}
	}
	renewed := renewal(t, installedAt.Add(2*time.Hour), time.Hour)
	renewed.Directory = found.Directory
	if err := h.Install(t.Context(), renewed); err != nil || read(h.path("tls.crt")) != renewed.Cert {
		t.Errorf("the new directory cannot renew the certificate: %v", err)
	}
	refused(found, "a later bundle")
}
