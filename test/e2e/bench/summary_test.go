package bench

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// The cluster has TLS, tokens and a password, and so has the Valkey server. Both hold data that must stay.
func TestSummaryOfASecureClusterBesideValkey(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const admin, sender, password, other = "admin-token-of-the-test-0123456789", "sender-token-of-the-test-0123456789", "first-password", "other-password"
	certificates := harness.NewCertificates(t, t.TempDir())
	c := harness.Start(t, harness.Options{TLS: certificates, Token: admin})
	var urls []string
	for _, n := range c.Nodes {
		urls = append(urls, n.URL())
	}
	cluster := fmt.Sprint(" --server ", strings.Join(urls, ","), " --ca ", certificates.CA)
	asAdmin := cluster + " --token-file " + secretFile(t, admin)
	api := c.Nodes[0].NewClient()
	defer api.Close()
	for _, token := range []struct{ name, secret, scopes string }{{"admin", admin, `"admin","publish","receive"`}, {"sender", sender, `"publish"`}} {
		body := fmt.Sprintf(`{"name":%q,"sha256":"%x","scopes":[%s]}`, token.name, sha256.Sum256([]byte(token.secret)), token.scopes)
		if answer := api.Do(t.Context(), "POST", "/v1/tokens?allowOpenValkey=true", nil, strings.NewReader(body)); answer.Outcome != harness.OK {
			t.Fatal(answer)
		}
	}
	start(t, "user set default on ~* &* +@all --password-file "+secretFile(t, password)+asAdmin).exits(0)
	start(t, "send orders mine"+asAdmin).exits(0)
	port := redistest.FreePort(t)
	valkey := startValkey(t, "--tls-port", fmt.Sprint(port), "--tls-cert-file", certificates.ServerCert, "--tls-key-file", certificates.ServerKey,
		"--tls-auth-clients", "no", "--appendonly", "yes")
	valkey.Do("ACL", "SETUSER", "bench", "on", ">"+other, "~tercet-bench-*", "+@all", "-@dangerous", "+info", "+config|get")
	valkey.Do("SET", "mine", "1")

	start(t, "bench summary"+cluster, "TERCET_TOKEN="+sender).exits(4, "receive; admin")
	beside := fmt.Sprintf(" --beside rediss://bench:%s@localhost:%d --beside-ca %s", other, port, certificates.CA)
	start(t, "bench summary"+asAdmin+beside).exits(5, "NOAUTH", "--password-file")
	r := start(t, "bench summary -o json --size 200 --bytes 64KiB --clients 4"+asAdmin+beside+" --password-file "+secretFile(t, password)).
		exits(0, "A turn writes at most 64 KiB", "appendfsync everysec", "every in-sync zone")
	var report struct {
		Rows []struct {
			Name   string
			Server struct {
				Rates  []float64
				Errors int
			}
			Ratios []float64
		}
	}
	r.report(&report)
	for _, row := range report.Rows {
		if len(row.Server.Rates) != 3 || row.Server.Rates[0] <= 0 || (len(row.Ratios) == 3) == strings.HasPrefix(row.Name, "HTTP") {
			t.Errorf("%+v", row)
		}
	}
	if log := r.Log(); len(report.Rows) != 10 || strings.Contains(log, other) || strings.Contains(log, password) || strings.Contains(log, admin) {
		t.Errorf("%d rows, or a secret:\n%s", len(report.Rows), log)
	}
	if topics := start(t, "topic list"+asAdmin).exits(0, "orders").Log(); strings.Contains(topics, "bench") || valkey.Do("DBSIZE") != "1" {
		t.Errorf("the benchmark has left data: %s keys, and\n%s", valkey.Do("DBSIZE"), topics)
	}

	// The scope publish is enough for this command, and it deletes nothing.
	log := start(t, "bench publish --duration 500ms --warmup 0s --publishers 2 --token "+sender+cluster).exits(0, "messages a second", "--token ***").Log()
	if strings.Contains(log, sender) {
		t.Errorf("the token is shown:\n%s", log)
	}
	start(t, "topic list"+asAdmin).exits(0, "bench")
}

func TestServersThatAreRefused(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	small := startValkey(t, "--maxmemory", "16mb")
	start(t, "bench summary --server redis://"+small.Addr()).exits(4, "INFO memory", "--bytes")
	small.Do("ACL", "SETUSER", "default", "-xgroup")
	start(t, "bench durability --bytes 1MiB --server redis://"+small.Addr()).exits(4, "needs XGROUP", "NOPERM")
	if keys := small.Do("DBSIZE"); keys != "0" {
		t.Errorf("%s keys are left", keys)
	}
}

func TestInterruptRemovesTheData(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	valkey := startValkey(t)
	r := start(t, "bench summary --duration 1m --bytes 1GiB --size 25 --server redis://"+valkey.Addr())
	awaitStream(t, valkey, 10)
	r.interrupt().exits(1, "interrupted")
	if valkey.Do("DBSIZE") != "0" {
		t.Errorf("%s is left", valkey.Do("RANDOMKEY"))
	}
}

// The server's version is markup. A browser must show it as text, and load nothing else.
func TestHTMLReportInABrowser(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const field, markup = "valkey_release_stage:", "valkey_version:<img src=x onerror=alert(1)>\r\n"
	valkey := startValkey(t, "--rename-command", "CONFIG", "")
	hostile := faultproxy.Start(t, faultproxy.Options{Target: valkey.Addr(), Serve: func(l *faultproxy.Link) {
		l.Forward(nil, func(chunk []byte) bool {
			if at := strings.Index(string(chunk), field); at >= 0 {
				copy(chunk[at:], markup)
			}
			return true
		})
	}})
	file := filepath.Join(t.TempDir(), "bench.html")
	start(t, "bench summary --bytes 64KiB --size 100 --clients 4 --html "+file+" --beside redis://"+hostile.Addr()).exits(0, "as on ElastiCache")
	inOrder(t, browse(t, file), `class="conclusion"`, "Valkey does not show all its fsync settings", "<table", `class="ratios"`,
		"Valkey &lt;img src=x", "round 3", " bench summary --")

	r := start(t, "bench durability --html "+file+" --server redis://"+hostile.Addr())
	awaitStream(t, valkey, 10)
	r.interrupt().exits(0)
	inOrder(t, browse(t, file), "Valkey lost none of", "<table", "<svg", "Valkey &lt;img src=x", " bench durability --")
}

// browse returns the document that a browser makes of a file, which must need nothing else.
func browse(t *testing.T, file string) string {
	args := []string{
		"--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--user-data-dir=" + t.TempDir(), "--dump-dom", "file://" + file,
	}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox")
	}
	ctx, cancel := context.WithTimeout(t.Context(), harness.Patience(time.Minute))
	defer cancel()
	dom, err := exec.CommandContext(ctx, "chromium", args...).Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, element := range []string{"<img", "<script", "<link", "href="} {
		if strings.Contains(string(dom), element) {
			t.Errorf("the page has %s", element)
		}
	}
	return string(dom)
}
