package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/wal"
)

// TestServerCommand runs `tercet server` as its process does, and reads its log afterwards.
func TestServerCommand(t *testing.T) {
	dir := t.TempDir()
	addr, err := freeport.Address()
	if err != nil {
		t.Fatal(err)
	}
	signals := make(chan os.Signal, 2)
	var stderr clitest.Buffer
	a := newApp(strings.NewReader(""), io.Discard, &stderr, signals)
	ended := make(chan int)
	go func() {
		ended <- a.run([]string{"server", "--node-id", "n1", "--data", dir, "--http", addr, "--peer", "127.0.0.1:0", "--wal-segment-size", "8MiB", "--log-level", "error"})
	}()
	url := "http://" + addr
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	clitest.Await(t, "readiness", func() bool {
		resp, err := client.Get(url + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})
	resp, err := client.Get(url + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	metrics, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"\ntercet_build_info{", "\ntercet_insecure 0\n", "\ntercet_insync_zones 1\n", "\ngo_goroutines "} {
		if !strings.Contains(string(metrics), want) {
			t.Errorf("metrics lack %q", want)
		}
	}
	mustInvoke(t, "send", "orders", "kept", "--server", url)
	verifiesEachBackup(t, url)
	if code, _, said := invoke("", "jobs", "retry", "bull:mail", "8", "--server", url); code != cli.ExitNotFound || !strings.Contains(said, `"retry"`) {
		t.Errorf("jobs with unknown names: exit %d\n%s", code, said)
	}
	for _, verb := range []string{"verify", "dump"} {
		if code, out, said := invoke("", "wal", verb, "--data", dir); code != cli.ExitUnavailable || out != "" || !strings.Contains(said, "stop its node first") {
			t.Errorf("wal %s beside the node: exit %d\n%s%s", verb, code, out, said)
		}
	}
	signals <- os.Interrupt
	if code := <-ended; code != 0 {
		t.Fatalf("exit %d: %s", code, stderr.String())
	}

	out := mustInvoke(t, "wal", "verify", "--data", dir)
	if !strings.Contains(out, "sound") || !strings.Contains(out, "shard 0: entries ") {
		t.Errorf("verify says\n%s", out)
	}
	out = mustInvoke(t, "wal", "dump", "--data", dir, "--kind", "entry")
	if !strings.Contains(out, " commands  ") || strings.Contains(out, "kept") {
		t.Errorf("dump says\n%s", out)
	}
	// Recovery says what it would do, and does it when told so; a cluster of one loses nobody.
	code, out, stderr2 := invoke("", "cluster", "recover", "--data", dir)
	if code != cli.ExitPrecondition || !strings.Contains(stderr2, "--force") || !strings.Contains(out, "committed") {
		t.Errorf("exit %d\n%s%s", code, out, stderr2)
	}
	damage(t, dir)
	code, out, stderr2 = invoke("", "wal", "verify", "--data", dir)
	if code != cli.ExitPrecondition || strings.Contains(out, "sound\n") || !strings.Contains(stderr2, "tercet cluster replace") {
		t.Errorf("after damage: exit %d\n%s%s", code, out, stderr2)
	}
	// Who recovers has no other nodes from which this one could be replaced.
	code, out, stderr2 = invoke("", "cluster", "recover", "--data", dir)
	if code != cli.ExitPrecondition || !strings.Contains(stderr2, "another node's directory") || strings.Contains(stderr2, "cluster replace") {
		t.Errorf("recovery after damage: exit %d\n%s%s", code, out, stderr2)
	}
}

// mustInvoke runs a command that has to succeed.
func verifiesEachBackup(t *testing.T, url string) {
	dest := t.TempDir()
	mustInvoke(t, "backup", "create", dest, "--allow-plaintext", "--server", url)
	var listed struct{ ID string }
	if err := json.Unmarshal([]byte(mustInvoke(t, "backup", "list", dest, "-o", "json")), &listed); err != nil {
		t.Fatal(err)
	}
	mustInvoke(t, "backup", "verify", dest, "--id", listed.ID, "--id", listed.ID)
	if code, out, said := invoke("", "backup", "verify", dest, "--id", "20200101T000000.000Z", "--id", listed.ID); code == 0 {
		t.Errorf("a missing backup beside an intact one: exit 0\n%s%s", out, said)
	}
}

func mustInvoke(t *testing.T, args ...string) string {
	t.Helper()
	code, out, stderr := invoke("", args...)
	if code != 0 {
		t.Fatalf("%q: exit %d\n%s%s", args, code, out, stderr)
	}
	return out
}

// damage appends an entry to the log, so that no checkpoint covers it, and flips one of its bits.
func damage(t *testing.T, dir string) {
	t.Helper()
	w, err := wal.Open(wal.Options{Dir: filepath.Join(dir, "wal"), Prefill: -1})
	if err != nil {
		t.Fatal(err)
	}
	needed := []byte("no checkpoint has this")
	_, err = w.Shard(0).Append([]wal.Entry{{Index: w.Shard(0).Last() + 1, Data: needed}})
	err = errors.Join(err, w.Close())
	segments, _ := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
	for _, path := range segments {
		content, _ := os.ReadFile(path)
		if at := bytes.Index(content, needed); at >= 0 {
			content[at] ^= 1
			err = errors.Join(err, os.WriteFile(path, content, 0o600))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestOfflineMistakes(t *testing.T) {
	for line, want := range map[string]int{
		"wal verify --data /nonexistent": cli.ExitNotFound, "wal verify --data " + t.TempDir(): cli.ExitNotFound, "cluster recover": cli.ExitUsage,
	} {
		if code, out, stderr := invoke("", strings.Fields(line)...); code != want || out != "" || !strings.Contains(stderr, "--data") {
			t.Errorf("%s: exit %d, stdout %q, stderr %q", line, code, out, stderr)
		}
	}
}
