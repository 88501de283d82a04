package backup_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"

	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/backup"
)

func newKey(t *testing.T) (*age.X25519Identity, *backup.Recipients) {
	t.Helper()
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	return identity, recipients(t, identity.Recipient().String())
}

func recipients(t *testing.T, keys ...string) *backup.Recipients {
	t.Helper()
	to, err := backup.ParseRecipients(keys)
	if err != nil {
		t.Fatal(err)
	}
	return to
}

func TestEncrypted(t *testing.T) {
	t.Parallel()
	const size, count = 512 << 10, 10
	ctx, s := t.Context(), backup.Dir(t.TempDir())
	alice, _ := newKey(t)
	bob, _ := newKey(t)
	carol, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	a, b := alice.Recipient().String(), bob.Recipient().String()
	c := serve(t, nodetest.Start(t, 1)[0])
	fill(t, c, count, size)
	first := createWith(t, s, c, options(recipients(t, a, b)))
	if err := send(ctx, c, count, size); err != nil {
		t.Fatal(err)
	}
	second := createWith(t, s, c, options(recipients(t, b, a, b)))
	if first.Format != 2 || second.CopiedBytes > second.Size()-4<<20 {
		t.Errorf("format %d; the second backup copied %d of %d bytes", first.Format, second.CopiedBytes, second.Size())
	}
	rekeyed := createWith(t, s, c, options(recipients(t, carol.Recipient().String())))

	plainStore := backup.Dir(t.TempDir())
	plain, _ := create(t, plainStore, c)
	if plain.Format != 1 {
		t.Errorf("a plain backup has format %d", plain.Format)
	}
	secrets := [][]byte{body(3, size)[:32], []byte("nameKey")}
	for _, path := range chunksOf(plainStore, plain) {
		sum, _ := hex.DecodeString(filepath.Base(path))
		secrets = append(secrets, sum, []byte(filepath.Base(path)))
	}
	files, _ := filepath.Glob(s.Path("*/*"))
	for _, path := range files {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, secret := range secrets {
			if bytes.Contains(data, secret) || strings.Contains(path, string(secret)) {
				t.Errorf("%s reveals %q", path, secret)
			}
		}
	}

	all, err := backup.List(ctx, s)
	if err != nil || len(all) != 3 {
		t.Fatalf("%d backups: %v", len(all), err)
	}
	if err := backup.Verify(ctx, s, all, noProgress); err != nil {
		t.Errorf("verifying without an identity: %v", err)
	}
	if _, err := backup.Restore(ctx, s, all[1], t.TempDir(), "n1", noProgress); !errors.Is(err, backup.ErrIdentity) {
		t.Errorf("restoring without an identity: %v", err)
	}
	if err := all[2].Unlock([]age.Identity{alice}); !errors.Is(err, backup.ErrIdentity) {
		t.Errorf("a wrong identity: %v", err)
	}
	for i, identity := range []age.Identity{alice, bob, carol} {
		if err := all[i].Unlock([]age.Identity{identity}); err != nil {
			t.Fatal(err)
		}
		if err := backup.Verify(ctx, s, all[i:i+1], noProgress); err != nil {
			t.Error(err)
		}
	}
	expect(t, drain(t, restore(t, s, all[1]), "g"), count+1, size)

	// Another valid ciphertext passes the checksum that needs no identity, but not the manifest's hash.
	paths := chunksOf(s, rekeyed.Manifest)
	other, err := os.ReadFile(paths[1])
	if err != nil {
		t.Fatal(err)
	}
	name, _ := hex.DecodeString(filepath.Base(paths[0]))
	ciphertext := other[:len(other)-sha256.Size]
	checksum := sha256.Sum256(append(name, ciphertext...))
	if err := os.WriteFile(paths[0], append(ciphertext, checksum[:]...), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := backup.Verify(ctx, s, []*backup.Manifest{rekeyed.Manifest}, noProgress); err != nil {
		t.Errorf("the documented checksum is refused: %v", err)
	}
	if err := backup.Verify(ctx, s, all[2:], noProgress); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("a substituted chunk: %v", err)
	}
}

// TestEncryptionNeedsNodeSupport uses a node that ignores the recipients, as an older release does.
func TestEncryptionNeedsNodeSupport(t *testing.T) {
	t.Parallel()
	s, c := backup.Dir(t.TempDir()), serve(t, nodetest.Start(t, 1)[0])
	_, to := newKey(t)
	_, err := backup.Create(t.Context(), s, func(ctx context.Context, request []byte, _ string) (io.ReadCloser, error) {
		return source(c)(ctx, request, "")
	}, options(to))
	if files, _ := filepath.Glob(s.Path("*/*")); err == nil || len(files) > 0 {
		t.Errorf("stored %v: %v", files, err)
	}
}

func TestBadRecipients(t *testing.T) {
	identity, _ := newKey(t)
	public := identity.Recipient().String()
	for _, key := range []string{"", "# comment", "age1", public[:len(public)-1], public + "\n" + public, identity.String()} {
		if _, err := backup.ParseRecipients([]string{public, key}); err == nil || strings.Contains(err.Error(), identity.String()) {
			t.Errorf("%q: %v", key, err)
		}
	}
}
