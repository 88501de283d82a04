package e2e

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/doctor/finding"
	"tercet.dev/tercet/server/nodecert"
	"tercet.dev/tercet/test/harness"
)

// A new cluster follows the fixes of doctor --production without a restart. Then a member loses its disk.
//
//tier:processes
func TestProductionChecklist(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	founding, certificates := write("founding.token", nodecert.NewFounding(time.Now())), harness.NewCertificates(t, dir)
	c := harness.Start(t, harness.Options{
		TLS: certificates, Args: []string{"--push-allow", "127.0.0.1"},
		Wrap: func(string) []string { return []string{"env", "TERCET_PEER_TOKEN_FILE=" + founding} },
	})
	connection := []string{"--server", c.Nodes[0].URL(), "--ca", certificates.CA}
	run := func(line string, more ...string) (stdout, stderr string, code int) {
		return tercet(t, time.Minute, slices.Concat(strings.Fields(line), connection, more)...)
	}
	must := func(line string, more ...string) string {
		t.Helper()
		out, stderr, code := run(line, more...)
		if code != 0 {
			t.Fatalf("%s: exit %d: %s%s", line, code, out, stderr)
		}
		return out
	}
	fails := func(want string, more ...string) (out string) {
		t.Helper()
		harness.Until(t, time.Minute, "the failures ["+want+"]", func() error {
			var code int
			out, _, code = run("doctor --production -o json", more...)
			failed := checksWith(out, finding.Failure)
			rightCode := code == min(len(failed), 1)
			failed = slices.DeleteFunc(failed, func(check string) bool { return check == "open-files" || check == "storage" }) // the host's
			if !rightCode || strings.Join(failed, " ") != want {
				return fmt.Errorf("exit %d: %s", code, out)
			}
			return nil
		})
		return out
	}

	endpoint := httptest.NewServer(nil)
	defer endpoint.Close()
	hook := endpoint.URL
	must("subscription create orders --group billing --url " + hook)
	fails("backup manifests metrics peer-tls tokens valkey-users")
	must("doctor")

	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	must("backup create", filepath.Join(dir, "backup"), "--encrypt-to", key.Recipient().String())
	must("apply", "-f", write("shop.yaml", "source: shop\nsubscriptions: [{topic: orders, consumerGroup: billing, url: "+hook+"}]"))
	scraper := c.Nodes[1].NewClient()
	defer scraper.Close()
	scraper.Do(t.Context(), "GET", "/metrics/topics?match=*", nil, nil)
	os.Remove(founding)
	must("user set default off")
	root := write("root", must("token create root --scope admin,publish,receive"))
	connection = append(connection, "--token-file", root)
	fails("tokens")
	monitor := write("monitor", must("token create monitor --scope monitor"))
	connection[len(connection)-1] = monitor
	if out := fails(""); !slices.Contains(checksWith(out, finding.Unchecked), "tokens") {
		t.Errorf("a token that cannot list the tokens does not say so: %s", out)
	}
	connection[len(connection)-1] = root
	must("token create shop --scope publish,receive")
	if out := fails(""); strings.Contains(out, "not checked") {
		t.Errorf("the admin token cannot read an item: %s", out)
	}

	lost := c.Nodes[2]
	lost.Kill()
	os.RemoveAll(lost.Data)
	lost.Start()
	if code, _ := lost.Process().WaitExit(time.Minute); code != 4 || !strings.Contains(lost.Process().Log(), "tercet cluster replace n3") {
		t.Errorf("on an empty disk: exit %d: %s", code, lost.Process().Log())
	}
}

// checksWith returns the sorted names of the checks that have a status in doctor's JSON output.
func checksWith(output string, status finding.Status) (names []string) {
	for line := range strings.Lines(output) {
		if f := new(finding.Finding); json.Unmarshal([]byte(line), f) == nil && f.Status == status {
			names = append(names, f.Check)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
