package servercmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/input/userfile"
)

func TestCheckConfig(t *testing.T) {
	data := filepath.Join(t.TempDir(), "data")
	base := "node-id: n1\r\ndata: " + data + "\r\n"
	token := "auth:\n  tokens:\n  - {name: root, scopes: [admin], sha256: " + strings.Repeat("ab", 32)
	for _, k := range []struct {
		file string
		code int
		said string
	}{
		{base, 0, "valid"},
		{clitest.UTF16(base + "http: 192.0.2.1:7300\n" + token + "}\n"), 0, "valid"},
		{userfile.BOM + "---\n" + base + "virtual-clock: yes\n---\n", 0, "valid"},
		{base + "valkey: ':1'\nvalkey-acl: " + clitest.File(t, clitest.UTF16("user default off\r\n")), 0, "valid"},
		{base + "---\n" + token + "}\n", cli.ExitUsage, ":3: more than one YAML document"},
		{base + token + ", limits: {bytesPerDay: 1}}\n", cli.ExitUsage, "did you mean bytes-per-day?"},
		{base + "zone_timeout: 3s\n", cli.ExitUsage, "did you mean zone-timeout?"},
		{base + "neighbour:\n  cle1: [http://127.0.0.1:1, 'https://proxy.example.com/tercet']\n", 0, "valid"},
		{base + "neighbor: [cle1=http://127.0.0.1:1]\n", cli.ExitUsage, "did you mean neighbour?"},
		{base + "neighbour: [cle1=http://127.0.0.1:1/api/v3]\n", cli.ExitUsage, `:3: --neighbour: "http://127.0.0.1:1/api/v3": give the node's base URL, http://127.0.0.1:1`},
		{base + "region:\u00a0cle1\nzone: a\n", cli.ExitUsage, ":3: a no-break space"},
		{base + "auth:\n", cli.ExitUsage, ":3: auth is empty"},
		{base + token + ", expires: }\n", cli.ExitUsage, ":5: expires is empty"},
		{base + "valkey: ':1'\nvalkey-acl: " + clitest.File(t, "user a on >p\xe4ss\n"), cli.ExitPrecondition, ":1: not valid UTF-8"},
		{base + "valkey: ':1'\nvalkey-acl: " + clitest.File(t, "# ${A}\nuser a on >${PASSWORD}\n"), cli.ExitPrecondition, "line 2: variables are not expanded"},
		{base + "Auth: {}\n", cli.ExitUsage, "did you mean auth?"},
		{base + "insecure: maybe\n", cli.ExitUsage, "want true or false"},
		{base + "zone-timeout: 3\n", cli.ExitUsage, "want a duration"},
		{base + "check-config: true\n", cli.ExitUsage, "unknown key"},
		{base + "http: 192.0.2.1:7300\n", cli.ExitUsage, "--insecure"},
		{base + "tls-cert: " + clitest.File(t, "") + "\ntls-key: k\n", cli.ExitPrecondition, "is empty"},
		{base + "peer-tls-ca: " + clitest.File(t, "x") + "\npeer-tls-cert: c\npeer-tls-key: k\n", cli.ExitPrecondition, "PEM"},
		{base + "valkey: ':1'\nvalkey-acl: " + clitest.File(t, "default off\n"), cli.ExitPrecondition, "line 1"},
	} {
		code, out, stderr := invoke("", "server", "--check-config", "--config", clitest.File(t, k.file))
		if code != k.code || !strings.Contains(out+stderr, k.said) {
			t.Errorf("%q: exit %d, %s%s", k.file, code, out, stderr)
		}
	}
	if _, err := os.Stat(data); err == nil {
		t.Error("--check-config created the data directory")
	}
}
