package console

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestBrowser runs browser/flows.test.js in headless Chromium against the three processes of tercet dev.
//
//tier:processes
func TestBrowser(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	dir := t.TempDir()
	ports := func() string { return strconv.Itoa(harness.FreePorts(t, 4)) }
	dev := harness.StartProcess(t, filepath.Join(dir, "dev.log"), "", nil, harness.Binary(t), "dev", "-o", "json",
		"--data", filepath.Join(dir, "data"), "--http-port", ports(), "--peer-port", ports(), "--valkey-port", ports())
	t.Cleanup(func() {
		dev.Signal(syscall.SIGINT)
		dev.WaitExit(time.Minute)
		if t.Failed() {
			t.Logf("tercet dev:\n%s", dev.Log())
		}
	})
	var cluster string
	harness.Until(t, time.Minute, "tercet dev to print its nodes", func() error {
		for line := range strings.Lines(dev.Log()) {
			cluster = line
			if strings.HasPrefix(line, "{") && strings.HasSuffix(line, "\n") {
				return nil
			}
		}
		return errors.New(dev.Log())
	})
	run("flows.test.js", cluster)
}

// TestBrowserJob runs browser/job.test.js against one node.
func TestBrowserJob(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	run("job.test.js", fmt.Sprintf(`{"nodes":[{"id":"n1","http":%q,"valkey":%q}]}`, n.URL(), n.Valkey))
}

// TestBrowserQueueJobs runs browser/queuejobs.test.js against one node.
func TestBrowserQueueJobs(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	run("queuejobs.test.js", fmt.Sprintf(`{"nodes":[{"id":"n1","http":%q,"valkey":%q}]}`, n.URL(), n.Valkey))
}

// TestBrowserKey runs browser/key.test.js against one node.
func TestBrowserKey(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	run("key.test.js", fmt.Sprintf(`{"nodes":[{"id":"n1","http":%q}]}`, n.URL()))
}

// TestBrowserLayout runs browser/layout.test.js against one node.
func TestBrowserLayout(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	n := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--push-allow", "127.0.0.0/8"}}).Nodes[0]
	run("layout.test.js", fmt.Sprintf(`{"nodes":[{"id":"n1","http":%q,"valkey":%q}]}`, n.URL(), n.Valkey))
}

// TestBrowserRegions runs browser/regions.test.js against a neighbour that has one dead letter for its home region, which is down.
func TestBrowserRegions(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	home := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--region", "iad1"}}).Nodes[0]
	away := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--region", "cle1", "--neighbour", "iad1=" + home.URL()}}).Nodes[0]
	expect := func(n *harness.Node, request, body, want string) {
		t.Helper()
		method, path, _ := strings.Cut(request, " ")
		client := n.NewClient()
		defer client.Close()
		harness.Until(t, time.Minute, request, func() error {
			if a := client.Do(t.Context(), method, path, nil, strings.NewReader(body)); !strings.Contains(string(a.Body), want) {
				return fmt.Errorf("%v", a)
			}
			return nil
		})
	}
	expect(home, "PUT /v1/topics/small", `{"messageBytesMax":1}`, `"messageBytesMax":1`)
	expect(away, "GET /v1/regions", "", `"residency":"failover","outbox"`)
	home.Kill()
	expect(away, "POST /regions/iad1/api/v3/topic/small", "too large", `"deferred":true`)
	home.Start()
	expect(away, "GET /v1/regions", "", `"parked":1`)
	home.Kill()
	run("regions.test.js", fmt.Sprintf(`{"nodes":[{"id":"n1","http":%q}]}`, away.URL()))
}

// TestBrowserCells runs browser/cells.test.js against two single nodes, which it joins. The second one serves the pages.
func TestBrowserCells(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	first := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--console-kill"}}).Nodes[0]
	second := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	run("cells.test.js", fmt.Sprintf(`{"leader":"first","nodes":[{"id":"first","http":%q},{"id":"second","http":%q}]}`, first.URL(), second.URL()))
}

// TestBrowserValkeyTraffic runs browser/traffic.test.js against a new cluster.
func TestBrowserValkeyTraffic(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	followers, leader := harness.Start(t, harness.Options{}).Followers()
	var nodes []string
	for _, n := range append(followers, leader) {
		nodes = append(nodes, fmt.Sprintf(`{"id":%q,"http":%q,"valkey":%q,"pid":%d}`, n.ID, n.URL(), n.Valkey, n.Process().PID))
	}
	run("traffic.test.js", fmt.Sprintf(`{"leader":%q,"nodes":[%s]}`, leader.ID, strings.Join(nodes, ",")))
}

// TestBrowserProduction runs browser/production.test.js against nodes with TLS, a token and a Valkey password. They announce what they
// would with --valkey 0.0.0.0, but listen on loopback.
func TestBrowserProduction(t *testing.T) {
	testenv.Integration(t)
	run := browser(t)
	const token = "test-secret"
	certificates := harness.NewCertificates(t, t.TempDir())
	t.Setenv("NODE_EXTRA_CA_CERTS", certificates.CA)
	config := filepath.Join(t.TempDir(), "tercet.yaml")
	tokens := fmt.Appendf(nil, "auth: {tokens: [{name: test, sha256: %x, scopes: [publish, admin]}]}", sha256.Sum256([]byte(token)))
	if err := os.WriteFile(config, tokens, 0o600); err != nil {
		t.Fatal(err)
	}
	c := harness.New(t, harness.Options{TLS: certificates, Token: token, SlowDisks: true, Args: []string{"--config", config}})
	for _, n := range c.Nodes {
		n.StartWith("--peers", c.Peers(), "--valkey-announce", strings.Replace(n.Valkey, "127.0.0.1", "0.0.0.0", 1))
	}
	c.WaitInSync(c.Zones()...)
	followers, leader := c.Followers()
	var nodes []string
	for _, n := range append(followers, leader) {
		nodes = append(nodes, fmt.Sprintf(`{"id":%q,"http":%q,"valkey":%q}`, n.ID, n.URL(), n.Valkey))
	}
	cluster := fmt.Sprintf(`"leader":%q,"nodes":[%s],"token":%q,"ca":%q`, leader.ID, strings.Join(nodes, ","), token, certificates.CA)
	run("production.test.js", "{"+cluster+"}")
	followers[1].SetSyncDelay(300 * time.Millisecond)
	run("production.test.js", fmt.Sprintf(`{%s,"slow":%q}`, cluster, followers[1].ID))
}

// browser returns a function that runs a file of browser/ against a cluster, described as by `tercet dev -o json`.
func browser(t *testing.T) (run func(file, cluster string)) {
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("this test needs Chromium: %v; see `make deps`", err)
	}
	harness.InstallPackages(t, ".")
	return func(file, cluster string) {
		node := exec.CommandContext(t.Context(), "node", "--test-reporter=spec", "browser/"+file)
		node.Env = append(os.Environ(), "CHROMIUM="+chromium, "CLUSTER="+cluster)
		out, err := node.CombinedOutput()
		t.Logf("%s", out)
		if err != nil {
			t.Fatal(err)
		}
	}
}
