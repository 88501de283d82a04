package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestAuthSettings reads what the configuration file says of tokens, and names mistakes.
func TestAuthSettings(t *testing.T) {
	write := func(text string) string {
		path := filepath.Join(t.TempDir(), "tercet.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	hash := strings.Repeat("ab", 32)
	o := SecurityConfig{File: write("zone: a\nauth:\n  tokens:\n    - {name: ci, sha256: " + hash + ", scopes: [\"publish:a*\"], limits: {bytes-per-day: 5}, expires: 2030-01-01T00:00:00Z}\n" +
		"  oidc:\n    - {issuer: \"https://i.example\", audience: tercet, scopes: [receive], claims: {project: [p1]}}\n")}
	if err := o.Check(); err != nil {
		t.Fatal(err)
	}
	if tok := o.from.Tokens; len(tok) != 1 || tok[0].Limits.BytesPerDay != 5 || tok[0].Expires.Year() != 2030 || len(o.from.OIDC) != 1 || o.from.OIDC[0].Claims["project"][0] != "p1" {
		t.Errorf("%+v", o.from)
	}
	if !o.Authenticated() {
		t.Error("tokens are no authentication")
	}
	for text, want := range map[string]string{
		"auth:\n  token: []\n":                                                       "tercet.yaml",
		"auth:\n  tokens:\n    - {name: x, hash: y}\n":                               `:3: unknown key "hash"`,
		"auth:\n  tokens:\n    - {name: x, sha256: " + hash + ", scopes: [write]}\n": "write",
		"auth:\n  oidc:\n    - {issuer: \"https://i.example\", scopes: [admin]}\n":   "audience",
	} {
		bad := SecurityConfig{File: write(text)}
		if err := bad.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
	for _, files := range [][3]string{{"c", "", ""}, {"", "k", ""}, {"", "", "ca"}} {
		bad := SecurityConfig{}
		bad.Files.Cert, bad.Files.Key, bad.Files.ClientCA = files[0], files[1], files[2]
		if bad.Check() == nil {
			t.Errorf("%v: accepted", files)
		}
	}
}
