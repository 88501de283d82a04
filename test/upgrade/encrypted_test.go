package upgrade

import (
	"os"
	"strings"
	"testing"

	"filippo.io/age"

	"tercet.dev/tercet/test/harness"
)

// writeEncryptedBackup backs up little state, because ciphertext does not compress.
func writeEncryptedBackup(t *testing.T) {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	key := "# The key of the test backup in this directory. It protects nothing.\n" + identity.String() + "\n"
	if err := os.WriteFile(latest.file(identityFile), []byte(key), 0o644); err != nil {
		t.Fatal(err)
	}
	s, dest := connect(t, latest.start(t, 1).Nodes[0]), t.TempDir()
	s.publish("orders", "acknowledged")
	s.drain("orders", "g", nil, "acknowledged")
	s.publish("orders", "waiting")
	s.command("SET key value")
	s.cli("backup create " + dest + " --encrypt-to " + identity.Recipient().String())
	if err := archive(dest, latest.file(encryptedFile)); err != nil {
		t.Fatal(err)
	}
}

func TestReleasedEncryptedBackupRestores(t *testing.T) {
	t.Parallel()
	forEachRelease(t, releases[2:], func(t *testing.T, r release) {
		binary, dest := harness.Binary(t), t.TempDir()
		if err := extract(r.file(encryptedFile), dest); err != nil {
			t.Fatal(err)
		}
		if out := run(t, binary, nil, "backup", "verify", dest); !strings.Contains(string(out), "verified 1 backup") {
			t.Errorf("backup verify: %q", out)
		}
		n := harness.New(t, options(1, binary)).Nodes[0]
		run(t, binary, nil, "backup", "restore", "--live", dest, "--data", n.Data, "--identity", r.file(identityFile))
		n.StartWith()
		n.WaitReady()
		s := connect(t, n)
		s.drain("orders", "g", nil, "waiting")
		s.drain("orders", "new", nil, "acknowledged", "waiting")
		if got := s.command("GET key"); got != "value" {
			t.Errorf("GET key: %v", got)
		}
	})
}
