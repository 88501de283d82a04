package certs

import (
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testcert"
)

// issue returns a certificate for 127.0.0.1 and its key, in PEM.
func issue(a *testcert.Authority, end time.Time) (cert, key []byte) {
	c := testcert.Template("127.0.0.1")
	c.NotAfter = end
	pair := a.Sign("server", c)
	return pair.CertPEM, pair.KeyPEM
}

// writes counts them: each gets a time of its own, since the clock of file times may stand still for 10 ms.
var writes int

func write(t *testing.T, file string, data []byte) {
	t.Helper()
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
	writes++
	at := time.Now().Add(time.Duration(writes) * time.Second)
	if err := os.Chtimes(file, at, at); err != nil {
		t.Fatal(err)
	}
}

// serial makes a handshake over a pipe and returns the serial number of the server's certificate.
func serial(t *testing.T, r *Reloader, a *testcert.Authority, client []tls.Certificate) (int64, error) {
	t.Helper()
	near, far := net.Pipe()
	defer near.Close()
	served := make(chan error, 1)
	go func() {
		server := tls.Server(far, r.Config())
		err := server.Handshake()
		if err == nil {
			_, err = server.Write([]byte("x"))
		}
		far.Close()
		served <- err
	}()
	conn := tls.Client(near, &tls.Config{RootCAs: a.Pool, ServerName: "127.0.0.1", Certificates: client})
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		near.Close()
		<-served
		return 0, err
	}
	if err := <-served; err != nil {
		t.Fatal(err)
	}
	return conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64(), nil
}

func TestReload(t *testing.T) {
	a := testcert.New(t, t.TempDir())
	dir := t.TempDir()
	files := Files{Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem")}
	place := func(cert, key []byte) { write(t, files.Cert, cert); write(t, files.Key, key) }
	end := time.Now().Add(time.Hour)
	place(issue(a, end))
	r, err := New(files, nil)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	r.now = func() time.Time { return now }
	expect := func(want int64) {
		t.Helper()
		if got, err := serial(t, r, a, nil); err != nil || got != want {
			t.Fatalf("the certificate of serial %d, %v; want %d", got, err, want)
		}
	}
	expect(2)
	place(issue(a, end))
	expect(2) // looked at a moment ago
	now = now.Add(2 * checkEvery)
	expect(3)
	// Half of a pair: the old one stays in use until the other half is there.
	cert, key := issue(a, end)
	write(t, files.Cert, cert)
	now = now.Add(2 * checkEvery)
	expect(3)
	write(t, files.Key, key)
	now = now.Add(2 * checkEvery)
	expect(4)
	if err := os.Remove(files.Cert); err != nil {
		t.Fatal(err)
	}
	now = now.Add(2 * checkEvery)
	expect(4)
	if err := r.Reload(); err == nil {
		t.Error("a missing file is loaded")
	}
	place(issue(a, end))
	if err := r.Reload(); err != nil {
		t.Fatal(err)
	}
	expect(5)
	place(issue(a, time.Now().Add(-time.Minute)))
	if err := r.Reload(); err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("an expired certificate: %v", err)
	}
	expect(5)
}

func TestClientCA(t *testing.T) {
	a, other := testcert.New(t, t.TempDir()), testcert.New(t, t.TempDir())
	dir := t.TempDir()
	files := Files{Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem"), ClientCA: filepath.Join(dir, "ca.pem")}
	cert, key := issue(a, time.Now().Add(time.Hour))
	write(t, files.Cert, cert)
	write(t, files.Key, key)
	write(t, files.ClientCA, []byte("no certificate"))
	if _, err := New(files, nil); err == nil {
		t.Error("a file without certificates is loaded")
	}
	write(t, files.ClientCA, a.CertPEM)
	r, err := New(files, nil)
	if err != nil {
		t.Fatal(err)
	}
	pair := func(a *testcert.Authority) []tls.Certificate {
		return []tls.Certificate{a.Issue("client").TLS}
	}
	if _, err := serial(t, r, a, pair(a)); err != nil {
		t.Errorf("a client of the authority: %v", err)
	}
	if _, err := serial(t, r, a, nil); err == nil {
		t.Error("a client without a certificate is let in")
	}
	if _, err := serial(t, r, a, pair(other)); err == nil {
		t.Error("a client of another authority is let in")
	}
	files.ClientsOptional = true
	if r, err = New(files, nil); err != nil {
		t.Fatal(err)
	}
	if _, err := serial(t, r, a, nil); err != nil {
		t.Errorf("certificates are optional: a client without one: %v", err)
	}
	if _, err := serial(t, r, a, pair(other)); err == nil {
		t.Error("certificates are optional: a client of another authority is let in")
	}
}

// A chown makes a key usable without changing its size or time. So does this test.
func TestFailedReloadIsRetried(t *testing.T) {
	a := testcert.New(t, t.TempDir())
	old, renewed := a.Issue("old", "127.0.0.1"), a.Issue("renewed", "127.0.0.1")
	r, err := New(Files{Cert: old.CertFile, Key: old.KeyFile}, nil)
	if err != nil {
		t.Fatal(err)
	}
	write(t, old.CertFile, renewed.CertPEM)
	write(t, old.KeyFile, make([]byte, len(renewed.KeyPEM)))
	r.Reload()
	info, _ := os.Stat(old.KeyFile)
	write(t, old.KeyFile, renewed.KeyPEM)
	os.Chtimes(old.KeyFile, info.ModTime(), info.ModTime())
	r.now = func() time.Time { return time.Now().Add(2 * checkEvery) }
	if got, err := serial(t, r, a, nil); got != renewed.Serial {
		t.Errorf("the certificate of serial %d, %v", got, err)
	}
}
