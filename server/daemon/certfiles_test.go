package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/raft"
)

// settingsIn lists the values of a metric's label setting.
func settingsIn(t *testing.T, registry *prometheus.Registry, metric string) string {
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, family := range families {
		for _, m := range family.Metric {
			if family.GetName() == metric {
				found = append(found, m.Label[len(m.Label)-1].GetValue())
			}
		}
	}
	return strings.Join(found, ",")
}

func TestUnusableCertificateFiles(t *testing.T) {
	ca, foreign := testcert.New(t, t.TempDir()), testcert.New(t, t.TempDir())
	own, other := ca.Issue("n1", "n1"), ca.Issue("n2", "n2")
	for i, c := range []struct {
		want   string
		change func(*Config)
	}{
		{"", func(*Config) {}},
		{"tls-cert", func(o *Config) { o.Security.Files.Key = other.KeyFile }},
		{"tls-cert", func(o *Config) { o.Security.Files.Key += ".missing" }},
		{"tls-client-ca", func(o *Config) { o.Security.Files.ClientCA = own.KeyFile }},
		{"peer-tls-cert", func(o *Config) { o.PeerTLS.Key = other.KeyFile }},
		{"peer-tls-cert", func(o *Config) { o.PeerTLS.CA = foreign.CertFile }},
		{"peer-tls-cert", func(o *Config) { o.NodeID = "n2" }},
		{"data", func(o *Config) { o.PeerToken = "used" }},
		{"neighbour-cert", func(o *Config) { o.Failover.CertFile, o.Failover.KeyFile = own.CertFile, other.KeyFile }},
		{"neighbour-ca cle1", func(o *Config) { o.Failover.CAFiles = []string{"cle1=missing"} }},
		{"upstream-ca", func(o *Config) { o.Valkey.UpstreamCA = "missing" }},
	} {
		o := Config{NodeID: "n1", Data: t.TempDir(), PeerTLS: raft.PeerFiles{Cert: own.CertFile, Key: own.KeyFile, CA: ca.CertFile}}
		o.Security.Files.Cert, o.Security.Files.Key = own.CertFile, own.KeyFile
		c.change(&o)
		registry := prometheus.NewRegistry()
		registry.MustRegister(o.certificateFiles())
		if got := settingsIn(t, registry, "tercet_certificate_file_unusable"); got != c.want {
			t.Errorf("case %d: %q is unusable, want %q", i, got, c.want)
		}
		expiring := settingsIn(t, registry, "tercet_certificate_file_expiry_timestamp_seconds")
		if c.want == "" && expiring != "peer-tls-ca,peer-tls-cert,tls-cert" {
			t.Errorf("only these have an expiry: %s", expiring)
		}
	}
}

func TestReloadNamesSettingsThatNeedARestart(t *testing.T) {
	file, registry := filepath.Join(t.TempDir(), "tercet.yaml"), prometheus.NewRegistry()
	os.WriteFile(file, []byte("zone: a\npeer-token: x\n"), 0o600)
	report := watchFixedSettings(file, hclog.NewNullLogger(), registry)
	for text, want := range map[string]string{
		"zone: 'a' # same\nauth: {tokens: [{name: new}]}": "",
		"zone: b\npush-allow: [10.0.0.0/8]":               "push-allow,zone",
		"auth: {oidc: [{issuer: x}]}":                     "auth.oidc,zone",
	} {
		os.WriteFile(file, []byte(text), 0o600)
		report()
		if got := settingsIn(t, registry, "tercet_setting_needs_restart"); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
