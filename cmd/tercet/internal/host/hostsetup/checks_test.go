package hostsetup

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

var installedAt = time.Date(2026, 1, 2, 3, 4, 5, 500, time.UTC)

// renewal returns a bundle for n1 that was created at a time, with a new certificate.
func renewal(t *testing.T, created time.Time, validFor time.Duration) *bundle.Bundle {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().Add(validFor)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	key, _ := x509.MarshalPKCS8PrivateKey(private)
	b := *n1
	b.Created = created
	b.Cert = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}))
	b.Key = string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	return &b
}

// setUpHost returns a host with the certificate and the record of a bundle from installedAt.
func setUpHost(t *testing.T) *Host {
	h, _ := InDirectory(t.TempDir(), t.Logf)
	b := renewal(t, installedAt, time.Hour)
	r, _ := h.readRecord()
	if _, err := h.writeFiles(h.certificateFiles(b), r, b); err != nil {
		t.Fatal(err)
	}
	return h
}

// expectRefusal checks that Install refuses a bundle, and changes neither the certificate nor the record.
func expectRefusal(t *testing.T, h *Host, b *bundle.Bundle, why string) {
	t.Helper()
	files := func() string { return read(h.path("tls.crt")) + read(h.path("tls.key")) + read(h.path(recordName)) }
	before := files()
	err := h.Install(t.Context(), b)
	if err == nil || !strings.Contains(err.Error(), why) || cli.ExitCode(err) != cli.ExitPrecondition {
		t.Errorf("got %v, want a refusal with %q", err, why)
	}
	if files() != before {
		t.Error("the refused bundle has changed the host's files")
	}
}

func TestOlderBundleIsRefused(t *testing.T) {
	h := setUpHost(t)
	expectRefusal(t, h, renewal(t, installedAt.Add(-time.Nanosecond), time.Hour), "older than")

	newer := renewal(t, installedAt.Add(time.Hour), time.Hour)
	for range 2 { // setup is safe to repeat
		if err := h.Install(t.Context(), newer); err != nil || read(h.path("tls.crt")) != newer.Cert {
			t.Fatalf("the newer bundle is not installed: %v", err)
		}
	}
	older := renewal(t, installedAt.Add(time.Minute), time.Hour)
	expectRefusal(t, h, older, "older than")

	// The bundle of the node's predecessor. Data stops Install early if the check of its age does not.
	h.write(file{path: h.data + "/node.json"})
	older.Node.Generation, older.Install = 0, &bundle.Install{}
	expectRefusal(t, h, older, "older than")
}

func TestBundleOfAnotherNode(t *testing.T) {
	for name, change := range map[string]func(*bundle.Bundle){
		"directory": func(b *bundle.Bundle) { b.Directory = "other" },
		"ID":        func(b *bundle.Bundle) { b.Node.ID = "n2" },
		"host":      func(b *bundle.Bundle) { b.Node.Host = "q2" },
	} {
		t.Run(name, func(t *testing.T) {
			h, b := setUpHost(t), renewal(t, installedAt.Add(time.Hour), time.Hour)
			change(b)
			expectRefusal(t, h, b, "was not set up for that node")

			// A host can be used again for another node, whose bundles have their own order.
			b.Created, b.Install = installedAt.Add(-time.Hour), &bundle.Install{}
			last, _ := h.readRecord()
			if err := h.checkBundle(b, last); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestUnusableCertificateIsRefused(t *testing.T) {
	h := setUpHost(t)
	expectRefusal(t, h, renewal(t, installedAt.Add(time.Hour), -time.Hour), "expired on")
	b := renewal(t, installedAt.Add(time.Hour), time.Hour)
	b.Key = read(h.path("tls.key"))
	if err := h.Install(t.Context(), b); err == nil || read(h.path("tls.crt")) == b.Cert {
		t.Errorf("a certificate with another key is installed: %v", err)
	}
}

// Without its record, a host cannot tell whether a bundle is older.
func TestDamagedRecordIsAnError(t *testing.T) {
	h := setUpHost(t)
	os.WriteFile(h.path(recordName), []byte("{"), 0o600)
	err := h.Install(t.Context(), renewal(t, installedAt, time.Hour))
	if err == nil || !strings.Contains(err.Error(), "reading "+h.path(recordName)) {
		t.Errorf("got %v", err)
	}
}
