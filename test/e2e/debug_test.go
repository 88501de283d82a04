package e2e

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

func readDebugArchive(t *testing.T, name string) map[string]string {
	t.Helper()
	archive, err := zip.OpenReader(name)
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	files := map[string]string{}
	for _, f := range archive.File {
		data, err := fs.ReadFile(archive, f.Name)
		if profile, notGzip := gzip.NewReader(bytes.NewReader(data)); notGzip == nil {
			data, err = io.ReadAll(profile)
		}
		if err != nil {
			t.Fatal(err)
		}
		files[strings.TrimPrefix(f.Name, "tercet-debug/")] = string(data)
	}
	return files
}

func TestDebugArchive(t *testing.T) {
	t.Parallel()
	const admin, monitor, payload = "admin-token-0123456789abcdef", "monitor-token-0123456789abcdef", "a private payload"
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, payload, http.StatusInternalServerError)
	}))
	defer endpoint.Close()
	founding, _, _ := tercet(t, time.Minute, "cluster", "token", "create", "--founding")
	founding = strings.TrimSpace(founding)
	c := harness.Start(t, harness.Options{Token: admin, Args: []string{"--peer-token", founding, "--push-allow", "127.0.0.0/8"}})
	n, dir := c.Nodes[0], t.TempDir()
	for _, token := range []string{admin, monitor} {
		if err := os.WriteFile(filepath.Join(dir, token), []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	client := n.NewClient()
	defer client.Close()
	for _, post := range [][2]string{
		{"/v1/tokens?allowOpenValkey=true", fmt.Sprintf(`{"name":"a","scopes":["admin","publish","receive"],"sha256":"%x"}`, sha256.Sum256([]byte(admin)))},
		{"/v1/tokens", fmt.Sprintf(`{"name":"m","scopes":["monitor"],"sha256":"%x"}`, sha256.Sum256([]byte(monitor)))},
		{"/v1/subscriptions", `{"topic":"orders","consumerGroup":"g","url":"` + endpoint.URL + `"}`},
		{"/api/v3/topic/orders", payload},
	} {
		if a := client.Do(t.Context(), "POST", post[0], map[string]string{"Content-Type": "application/json"}, strings.NewReader(post[1])); a.Outcome != harness.OK {
			t.Fatal(post[0], a)
		}
	}
	harness.Until(t, 20*time.Second, "doctor to quote the endpoint", func() error {
		if out, errs, _ := tercet(t, time.Minute, "doctor", "--server", n.URL(), "--token-file", filepath.Join(dir, admin)); !strings.Contains(out, payload) {
			return fmt.Errorf("%s%s", out, errs)
		}
		return nil
	})
	save := func(name, token string, code int, text string) string {
		t.Helper()
		name = filepath.Join(dir, name)
		expectCommand(t, code, text, "debug", name, "--cpu-seconds", "1", "--server", n.URL(), "--token-file", filepath.Join(dir, token))
		return name
	}
	expectNodes := func(files map[string]string, nodes ...*harness.Node) {
		t.Helper()
		for _, n := range nodes {
			for name, want := range map[string]string{
				"status.json": "clusterId", "metrics.txt": "tercet_node_info", "settings.json": `"node-id":"` + n.ID + `"`,
				"goroutine.pprof": "hashicorp/raft", "heap.pprof": "inuse_space", "cpu.pprof": "nanoseconds",
			} {
				if !strings.Contains(files[n.ID+"/"+name], want) {
					t.Errorf("%s/%s lacks %q\n%s", n.ID, name, want, files["missing.txt"])
				}
			}
		}
	}

	if _, err := os.Stat(save("refused.zip", monitor, 1, "admin")); err == nil {
		t.Error("a refused run left an archive")
	}
	save("all.zip", admin, 0, "saved")
	files := readDebugArchive(t, save("all.zip", admin, 1, "exists"))
	expectNodes(files, c.Nodes...)
	if !strings.Contains(files["doctor.json"], "HTTP 500") || files["missing.txt"] != "" {
		t.Errorf("findings: %s\nmissing: %s", files["doctor.json"], files["missing.txt"])
	}
	for name, text := range files {
		for _, secret := range []string{admin, founding, payload} {
			if strings.Contains(text, secret) {
				t.Errorf("%s contains %q", name, secret)
			}
		}
	}

	c.Nodes[2].Kill()
	c.WaitInSync(c.Zones()[:2]...)
	expectNodes(readDebugArchive(t, save("outage.zip", admin, 0, "missing n3/cpu.pprof")), n)
}
