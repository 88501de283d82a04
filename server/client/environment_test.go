package client_test

import (
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/server/client"
)

func setEnvironment(t *testing.T, assignments ...string) {
	for _, name := range []string{"URL", "NODES", "TOKEN", "CA", "PREVIEW"} {
		t.Setenv("TERCET_"+name, "") // restores it after the test
		os.Unsetenv("TERCET_" + name)
	}
	for _, assignment := range assignments {
		name, value, _ := strings.Cut(assignment, "=")
		t.Setenv("TERCET_"+name, value)
	}
}

func TestConfigFromEnv(t *testing.T) {
	ca := testcert.New(t, t.TempDir())
	setEnvironment(t, "URL=https://a, https://b,", "TOKEN=secret\r\n", "CA="+ca.CertFile, "PREVIEW=pr-1")
	cfg, err := client.ConfigFromEnv()
	if err != nil || !slices.Equal(cfg.Servers, []string{"https://a", "https://b"}) || cfg.Token != "secret" ||
		cfg.Preview != "pr-1" || !cfg.TLS.RootCAs.Equal(ca.Pool) {
		t.Errorf("%+v, %v", cfg, err)
	}
	for url, want := range map[string]string{"b/": "b/ a c", "other": "other", "a,b": "a b"} {
		setEnvironment(t, "URL="+url, "NODES=a,b,c")
		if cfg, err := client.ConfigFromEnv(); err != nil || strings.Join(cfg.Servers, " ") != want {
			t.Errorf("TERCET_URL=%s: %v, %v", url, cfg.Servers, err)
		}
	}
	for _, bad := range []string{"URL=", "PREVIEW=", "CA=missing.pem"} {
		setEnvironment(t, "URL=a", bad)
		name, _, _ := strings.Cut(bad, "=")
		if _, err := client.ConfigFromEnv(); err == nil || !strings.Contains(err.Error(), "TERCET_"+name) {
			t.Errorf("%s: %v", bad, err)
		}
	}
}
