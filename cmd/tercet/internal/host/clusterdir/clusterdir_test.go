package clusterdir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/testing/testcert"
)

func options() Options { return Options{Hosts: []string{"q1", "10.0.0.2", "fd00::3"}, Valkey: true} }

func mustInit(tb testing.TB, path string, o Options) (*Dir, []*bundle.Bundle) {
	tb.Helper()
	d, err := Init(path, o)
	if err != nil {
		tb.Fatal(err)
	}
	var all []*bundle.Bundle
	for _, n := range d.Nodes {
		text, _ := os.ReadFile(d.Path(BundleFile(n)))
		b, err := bundle.Parse(text)
		if err != nil {
			tb.Fatal(err)
		}
		all = append(all, b)
	}
	return d, all
}

func TestInitContinuesAfterEachFailedWrite(t *testing.T) {
	secrets := func(b *bundle.Bundle) string {
		return b.Directory + b.CA + b.Install.PeerToken + b.Install.AdminSHA256 + b.Install.Backup.Recipient
	}
	for _, name := range []string{AppToken, BackupKey, CAKey, CACert, foundingToken, "n2.bundle"} {
		d := &Dir{ID: "id", path: t.TempDir()}
		d.Save()
		os.MkdirAll(d.Path(name+".tmp/obstacle"), 0o700)
		if _, err := Init(d.path, options()); err == nil {
			t.Fatalf("%s was written", name)
		}
		os.RemoveAll(d.Path(name + ".tmp"))
		_, first := mustInit(t, d.path, options())
		_, second := mustInit(t, d.path, options())
		if !d.Has(name) || secrets(first[0]) != secrets(second[2]) || first[1].Install.BackupToken != second[1].Install.BackupToken {
			t.Errorf("%s is missing, or the secrets have changed", name)
		}
	}
}

func TestInitRefuses(t *testing.T) {
	ca := testcert.New(t, t.TempDir())
	all, one := ca.Issue("all", options().Hosts...), ca.Issue("one", "q1")
	own := func(cert, key, ca string) func(*Options) {
		return func(o *Options) { o.TLS.Certs, o.TLS.Keys, o.CAFile = []string{cert}, []string{key}, ca }
	}
	const key = "aws_access_key_id=a\naws_secret_access_key=b\n"
	home := &Dir{path: t.TempDir()}
	home.write(".aws/credentials", key)
	t.Setenv("HOME", home.path)
	for want, change := range map[string]func(*Options){
		"its own ID and host":      func(o *Options) { o.Hosts[1] = "Q1" },
		"without a scheme":         func(o *Options) { o.Hosts[1] = "q2:7300" },
		`"10.0.0.256"`:             func(o *Options) { o.Hosts[1] = "10.0.0.256" },
		"absolute path":            func(o *Options) { o.Backup.Destination = "backups" },
		"exactly one":              func(o *Options) { o.CredentialsFile = clitest.File(t, key+key) },
		"session token":            func(o *Options) { o.CredentialsFile = clitest.File(t, key+"aws_session_token=c") },
		"your own credentials":     func(o *Options) { o.CredentialsFile = home.Path(".aws/credentials") },
		"covers the host 10.0.0.2": own(one.CertFile, one.KeyFile, ca.CertFile),
		"--tls-key":                own(all.CertFile, one.KeyFile, ca.CertFile),
		"clients would reject":     own(all.CertFile, all.KeyFile, ""),
	} {
		o, d := options(), &Dir{path: filepath.Join(t.TempDir(), "prod")}
		change(&o)
		if _, err := Init(d.path, o); err == nil || !strings.Contains(err.Error(), want) || d.Has("") {
			t.Errorf("want %q and no directory, got %v", want, err)
		}
	}
	if _, err := Init(home.path, options()); err == nil {
		t.Error("it uses a directory with other files")
	}
}

func TestRepeatedInitRefusesWhatItWouldIgnore(t *testing.T) {
	key := func(id string) string { return clitest.File(t, "aws_access_key_id="+id+"\naws_secret_access_key=b\n") }
	ca, otherCA := testcert.New(t, t.TempDir()), testcert.New(t, t.TempDir())
	own := func(o *Options, name string, caFile string) {
		pair := ca.Issue(name, o.Hosts...)
		o.TLS.Certs, o.TLS.Keys, o.CAFile = []string{pair.CertFile}, []string{pair.KeyFile}, caFile
	}
	bothCAs := clitest.File(t, string(ca.CertPEM)+string(otherCA.CertPEM))
	for _, c := range []struct {
		want          string
		first, second func(*Options)
	}{
		{"--tls-name", func(*Options) {}, func(o *Options) { o.TLS.Names = []string{"queue.example.com"} }},
		{"--backup-credentials", func(*Options) {}, func(o *Options) { o.CredentialsFile = key("a") }},
		{"--backup-credentials", func(o *Options) { o.CredentialsFile = key("a") }, func(o *Options) { o.CredentialsFile = key("b") }},
		{"--tls-cert", func(o *Options) { own(o, "a", ca.CertFile) }, func(o *Options) { own(o, "b", ca.CertFile) }},
		{"--tls-ca", func(o *Options) { own(o, "a", ca.CertFile) }, func(o *Options) { own(o, "a", bothCAs) }},
	} {
		o := options()
		c.first(&o)
		d, _ := mustInit(t, t.TempDir(), o)
		d.Finished = true
		if err := d.Save(); err != nil {
			t.Fatal(err)
		}
		if _, err := Init(d.path, o); err != nil {
			t.Errorf("%s unchanged: %v", c.want, err)
		}
		c.second(&o)
		if _, err := Init(d.path, o); err == nil || !strings.Contains(err.Error(), "("+c.want) {
			t.Errorf("%s changed: %v", c.want, err)
		}
	}
}

func TestOwnCAsKeyStaysOutOfBundles(t *testing.T) {
	ca, o := testcert.New(t, t.TempDir()), options()
	pair := ca.Issue("all", o.Hosts...)
	o.TLS.Certs, o.TLS.Keys = []string{pair.CertFile}, []string{pair.KeyFile}
	o.CAFile = clitest.File(t, string(ca.KeyPEM)+string(ca.CertPEM))
	if _, bundles := mustInit(t, t.TempDir(), o); bundles[0].CA != string(ca.CertPEM) {
		t.Errorf("the bundle's CA is %s", bundles[0].CA)
	}
}

func TestCredentialsAreNormalized(t *testing.T) {
	for _, text := range []string{
		"[backups]\r\naws_access_key_id = \u00a0a\r\naws_secret_access_key=b/+ # new\r\n",
		"export AWS_ACCESS_KEY_ID='a'\nexport AWS_SECRET_ACCESS_KEY=\"b/+\"\nOTHER=secret",
	} {
		got, err := readCredentials(clitest.File(t, text))
		if got != "[default]\naws_access_key_id = a\naws_secret_access_key = b/+\n" {
			t.Errorf("%q gives %q, %v", text, got, err)
		}
	}
}

func FuzzBundle(f *testing.F) {
	d, _ := mustInit(f, f.TempDir(), options())
	text, _ := os.ReadFile(d.Path("n1.bundle"))
	f.Add(text)
	f.Add(text[:len(text)/2])
	f.Add([]byte(strings.ReplaceAll(string(text), `"n1"`, `"../n1"`)))
	f.Fuzz(func(t *testing.T, text []byte) {
		if b, err := bundle.Parse(text); err == nil && strings.ContainsAny(b.Node.ID+b.Node.Host, "/\n\" ") {
			t.Errorf("accepted %+v", b.Node)
		}
	})
}
