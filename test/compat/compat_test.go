// Package compat runs unmodified Valkey and Redis clients against three real processes: valkey-glide, iovalkey, ioredis 5 and 6,
// node-redis 4, 5 and 6, their cluster clients, valkey-go, rueidis, go-redis, redigo, watermill, redis-cli and redis-benchmark.
package compat

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// addresses lists the Valkey addresses of all nodes, the leader's first.
func addresses(c *harness.Cluster) string {
	followers, leader := c.Followers()
	list := []string{leader.Valkey}
	for _, n := range followers {
		list = append(list, n.Valkey)
	}
	return strings.Join(list, ",")
}

// run runs a command of a client's own language and shows what it said when it failed.
func run(t *testing.T, dir string, env []string, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), env...)
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// errNotYet says that what a test waits for has not happened yet.
var errNotYet = errors.New("not yet")

// control lets the tests of other languages kill the leader, which is started again once the others have gone on without it. They
// are told its address.
func control(t *testing.T, c *harness.Cluster) string {
	back := make(chan *harness.Node, 8)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for n := range back {
			if err := harness.Poll(harness.Patience(time.Minute), func() error {
				_, err := c.FindLeader()
				return err
			}); err != nil {
				t.Errorf("after a kill of the leader: %v", err)
			}
			n.Start()
		}
	}()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var leader *harness.Node
		err := harness.Poll(harness.Patience(20*time.Second), func() (err error) { // there may be an election on a busy machine
			leader, err = c.FindLeader()
			return err
		})
		if err != nil || r.URL.Path != "/kill-leader" {
			http.Error(w, fmt.Sprint(r.URL.Path, err), http.StatusConflict)
			return
		}
		leader.Kill()
		back <- leader
		fmt.Fprint(w, leader.Valkey)
	}))
	t.Cleanup(func() {
		s.Close()
		close(back)
		<-done
	})
	return s.URL
}

// TestNodeClients runs the template's sequence through valkey-glide, the work of a queue through every Node client, and a
// kill of the leader under all of them: in either presentation, and with password and TLS.
func TestNodeClients(t *testing.T) {
	testenv.Integration(t)
	harness.InstallPackages(t, "node")
	for _, x := range []struct {
		name, mode string
		secured    bool
		// template and clients are how many tests have to pass.
		template, clients int
	}{
		{"standalone", "standalone", false, 3, 24},
		{"standalone-secured", "standalone", true, 0, 33},
		{"cluster", "cluster", false, 0, 24},
		{"cluster-secured", "cluster", true, 0, 33},
	} {
		if x.secured != (x.mode == "cluster") && !harness.Campaign() {
			continue // the sample has each client, each presentation, and each kind of access once
		}
		t.Run(x.name, func(t *testing.T) {
			opts, env := harness.Options{Args: []string{"--valkey-mode", x.mode}}, []string{"TERCET_VALKEY_MODE=" + x.mode}
			if x.secured {
				var more []string
				opts, more = secure(t, opts)
				opts.Args = append(opts.Args, "--tls-client-optional", "--valkey-cert-users") // valkey-glide has no certificate
				env = append(env, more...)
			}
			c := harness.Start(t, opts)
			env = append(env, "TERCET_VALKEY="+addresses(c), "TERCET_CONTROL="+control(t, c))
			for file, passes := range map[string]int{"template.test.mjs": x.template, "clients.test.mjs": x.clients} {
				if passes == 0 {
					continue
				}
				out := run(t, "node", env, "node", "--test", "--test-reporter=tap", file)
				if !strings.Contains(out, fmt.Sprintf("\n# pass %d\n", passes)) {
					t.Errorf("%s: want %d passes\n%s", file, passes, out)
				}
			}
		})
	}
}

// TestGoClients does the same work with the Go clients, in either presentation, without and with password, TLS and
// certificates of the clients.
//
//tier:slow
func TestGoClients(t *testing.T) {
	for _, mode := range []string{"standalone", "cluster"} {
		for _, secured := range []bool{false, true} {
			if secured != (mode == "cluster") && !harness.Campaign() {
				continue
			}
			name, opts, env := mode, harness.Options{Args: []string{"--valkey-mode", mode}}, []string{"TERCET_VALKEY_MODE=" + mode}
			if secured {
				name += " secured"
				var more []string
				opts, more = secure(t, opts)
				env = append(env, more...)
			}
			t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
				if secured {
					testenv.Integration(t)
				}
				c := harness.Start(t, opts)
				env := append(env, "TERCET_VALKEY="+addresses(c), "TERCET_CONTROL="+control(t, c))
				out := run(t, "go", env, "go", "test", "-vet=off", "-count=1", "-v", fmt.Sprintf("-short=%t", !secured && !harness.Campaign()), "./...")
				clients := map[string]int{"standalone": 7, "cluster": 6}[mode]
				if n := strings.Count(out, "--- PASS: TestClients/"); n != 3*clients {
					t.Errorf("%d clients did their work, want %d through each node:\n%s", n, clients, out)
				}
				for _, name := range []string{"TestPubSub", "TestLeaderKilled", "TestWatermill"} {
					if !strings.Contains(out, "--- PASS: "+name) {
						t.Errorf("%s did not run:\n%s", name, out)
					}
				}
			})
		}
	}
}

// The user of the secured clusters.
const (
	testUser     = "app"
	testPassword = "correct horse battery staple"
)

// secure adds a user with a password and TLS to the options, and returns the environment of their clients, who have to have
// certificates.
func secure(t *testing.T, opts harness.Options) (harness.Options, []string) {
	t.Helper()
	dir := t.TempDir()
	acl := filepath.Join(dir, "users.acl")
	hash := sha256.Sum256([]byte(testPassword))
	// The user client, whom the clients' certificate names, has no password.
	if err := os.WriteFile(acl, fmt.Appendf(nil, "user default off\nuser client on ~* &* +@all\nuser %s on #%x ~* &* +@all\n", testUser, hash), 0o600); err != nil {
		t.Fatal(err)
	}
	certs := harness.NewCertificates(t, dir)
	opts.TLS = certs
	opts.Args = append(slices.Clone(opts.Args), "--valkey-acl", acl, "--tls-client-ca", certs.CA)
	return opts, []string{
		"TERCET_VALKEY_USER=" + testUser, "TERCET_VALKEY_PASSWORD=" + testPassword,
		"TERCET_VALKEY_CA=" + certs.CA, "TERCET_VALKEY_CERT=" + certs.ClientCert, "TERCET_VALKEY_KEY=" + certs.ClientKey,
	}
}

// TestRedisTools runs redis-cli and redis-benchmark of the distribution, without and with password, TLS and certificates, and
// through a kill of the leader.
func TestRedisTools(t *testing.T) {
	testenv.Integration(t)
	for _, secured := range []bool{false, true} {
		t.Run(map[bool]string{false: "plain", true: "secured"}[secured], func(t *testing.T) {
			opts := harness.Options{Args: []string{"--flush-allowed"}}
			var extra []string
			if secured {
				opts, _ = secure(t, opts)
				extra = []string{"--user", testUser, "-a", testPassword, "--tls", "--cacert", opts.TLS.CA, "--cert", opts.TLS.ClientCert, "--key", opts.TLS.ClientKey}
			}
			c := harness.Start(t, opts)
			followers, leader := c.Followers()
			arguments := func(n *harness.Node, args ...string) []string {
				host, port, _ := strings.Cut(n.Valkey, ":")
				return slices.Concat([]string{"-h", host, "-p", port}, extra, args)
			}
			forCLI := func(n *harness.Node, args ...string) []string {
				return arguments(n, append([]string{"--no-auth-warning"}, args...)...)
			}
			cli := func(args ...string) string {
				return strings.TrimSpace(run(t, "", nil, "redis-cli", forCLI(leader, args...)...))
			}
			if got := cli("XADD", "k", "5-1", "f", "v"); got != "5-1" {
				t.Errorf("XADD: %s", got)
			}
			if got := cli("-3", "XRANGE", "k", "-", "+"); !strings.Contains(got, "5-1") {
				t.Errorf("XRANGE: %s", got)
			}
			if got := cli("TYPE", "k"); got != "stream" {
				t.Errorf("TYPE: %s", got)
			}
			if got := cli("--scan"); got != "k" {
				t.Errorf("--scan: %q", got)
			}
			if got := cli("FLUSHALL"); got != "OK" {
				t.Errorf("FLUSHALL: %s", got)
			}
			for i, n := range []*harness.Node{leader, followers[0]} {
				key := fmt.Sprint("bench", i)
				// The tool asks for CONFIG GET first, and goes on whatever it is told.
				out := run(t, "", nil, "redis-benchmark", arguments(n, "-n", "2000", "-c", "20", "-P", "16", "-q", "XADD", key, "*", "f", "v")...)
				if got := cli("XLEN", key); got != "2000" {
					t.Errorf("after redis-benchmark: %s entries\n%s", got, out)
				}
				t.Log(strings.TrimSpace(out[strings.LastIndexByte(out, '\r')+1:]))
			}
			queueByCLI(t, forCLI, leader, followers[0])
			if !secured {
				toolsThroughKill(t, c, func() { killUnderCLI(t, c) })
			}
		})
	}
}

// killUnderCLI kills the leader while redis-cli adds entries through another node. For each it is given an ID, and then the
// entry is there, or told that the cluster was down or does not know.
func killUnderCLI(t *testing.T, c *harness.Cluster) {
	const commands = 300
	followers, leader := c.Followers()
	host, port, _ := strings.Cut(followers[0].Valkey, ":")
	cmd := exec.CommandContext(t.Context(), "redis-cli", "-h", host, "-p", port, "-r", fmt.Sprint(commands), "-i", "0.01", "XADD", "killed", "*", "f", "v")
	var out bytes.Buffer
	cmd.Stdout = &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	k := dial(t, followers[0].Valkey)
	harness.Until(t, time.Minute, "redis-cli to write", func() error {
		if n, err := strconv.Atoi(k.must(t, "XLEN killed")); err != nil || n < 20 {
			return errNotYet
		}
		return nil
	})
	leader.Kill()
	if err := cmd.Wait(); err != nil {
		t.Errorf("redis-cli: %v", err)
	}
	stored, answers := k.must(t, "XRANGE killed - +"), 0
	for line := range strings.Lines(out.String()) {
		line = strings.TrimSpace(line)
		switch {
		case line == "":
			continue
		case streamID.MatchString(line):
			if !strings.Contains(stored, line) {
				t.Errorf("%s was acknowledged and is gone", line)
			}
		case !strings.HasPrefix(line, "ERR outcome unknown") && !strings.HasPrefix(line, "CLUSTERDOWN") && !strings.HasPrefix(line, "TRYAGAIN"):
			t.Errorf("redis-cli was told %s", line)
		}
		answers++
	}
	if answers != commands {
		t.Errorf("%d answers to %d commands", answers, commands)
	}
	leader.Start()
	c.WaitInSync(c.Zones()...)
}

// TestStrangers: whoever has no certificate, no password, the wrong one, or does not speak TLS is told so or hears nothing,
// and does nothing.
func TestStrangers(t *testing.T) {
	testenv.Integration(t)
	opts, _ := secure(t, harness.Options{Nodes: 1})
	c := harness.Start(t, opts)
	host, port, _ := strings.Cut(c.Nodes[0].Valkey, ":")
	certs := opts.TLS
	fails := func(want string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "redis-cli", slices.Concat([]string{"-h", host, "-p", port, "--no-auth-warning"}, args, []string{"XADD", "k", "*", "f", "v"})...)
		out, _ := cmd.CombinedOutput() // redis-cli exits with 0 on errors of the server
		if !strings.Contains(string(out), want) {
			t.Errorf("%q: %s, want %s", args, out, want)
		}
	}
	mutual := []string{"--tls", "--cacert", certs.CA, "--cert", certs.ClientCert, "--key", certs.ClientKey}
	fails("rror") // in clear text: the connection ends
	fails("rror", "--tls", "--cacert", certs.CA, "--user", testUser, "-a", testPassword)
	fails("certificate verify failed", "--tls", "--cert", certs.ClientCert, "--key", certs.ClientKey, "--user", testUser, "-a", testPassword)
	fails("NOAUTH Authentication required.", mutual...)
	fails("WRONGPASS", append(mutual, "--user", testUser, "-a", "no")...)
	fails("WRONGPASS", append(mutual, "--user", "default", "-a", testPassword)...)
	cli := func(args ...string) string {
		return strings.TrimSpace(run(t, "", nil, "redis-cli", slices.Concat([]string{"-h", host, "-p", port, "--no-auth-warning", "--user", testUser, "-a", testPassword}, mutual, args)...))
	}
	if got := cli("EXISTS", "k"); got != "0" {
		t.Errorf("a stranger has written: %s", got)
	}
	if got := cli("ACL", "LOG", "COUNT"); strings.Contains(got, testPassword) {
		t.Errorf("ACL LOG shows a password: %s", got)
	}
}

// TestUsersAreReplicated: users that are set on one node are there on the others, through the death of the leader, and
// those that are deleted are not.
func TestUsersAreReplicated(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	cli := func(n *harness.Node, args ...string) (out string) {
		t.Helper()
		host, port, _ := strings.Cut(n.Valkey, ":")
		return strings.TrimSpace(run(t, "", nil, "redis-cli", append([]string{"-h", host, "-p", port, "--no-auth-warning"}, args...)...))
	}
	followers, leader := c.Followers()
	if got := cli(followers[0], "ACL", "SETUSER", "orders", "on", ">secret", "~orders:*", "+@stream", "+ping", "-xtrim"); got != "OK" {
		t.Fatalf("ACL SETUSER: %s", got)
	}
	as := []string{"--user", "orders", "-a", "secret"}
	check := func(nodes ...*harness.Node) {
		t.Helper()
		for _, n := range nodes {
			for _, x := range []struct{ command, want string }{
				{"XADD orders:1 * f v", ""}, {"XADD other * f v", "NOPERM"}, {"XTRIM orders:1 MAXLEN 0", "NOPERM"}, {"SET orders:x y", "NOPERM"},
			} {
				harness.Until(t, 10*time.Second, x.command, func() error {
					got := cli(n, append(slices.Clone(as), strings.Fields(x.command)...)...)
					if strings.Contains(got, "WRONGPASS") || strings.Contains(got, "CLUSTERDOWN") || strings.Contains(got, "outcome unknown") {
						return errors.New(got) // it has not heard of the user yet, or of the new leader
					}
					if x.want == "" && strings.Contains(got, "NOPERM") || !strings.Contains(got, x.want) {
						t.Errorf("%s on %s: %s, want %q", x.command, n.ID, got, x.want)
					}
					return nil
				})
			}
		}
	}
	check(c.Nodes...)
	leader.Kill()
	check(followers...)
	leader.Start()
	c.WaitInSync(c.Zones()...)
	check(leader)
	if got := cli(followers[1], "ACL", "DELUSER", "orders"); got != "1" {
		t.Fatalf("ACL DELUSER: %s", got)
	}
	for _, n := range c.Nodes {
		host, port, _ := strings.Cut(n.Valkey, ":")
		harness.Until(t, 10*time.Second, "the user to be gone", func() error {
			// A connection that has just logged in is closed with its user, at which redis-cli fails.
			out, err := exec.CommandContext(t.Context(), "redis-cli", append([]string{"-h", host, "-p", port, "--no-auth-warning"}, append(slices.Clone(as), "PING")...)...).CombinedOutput()
			if !strings.Contains(string(out), "WRONGPASS") {
				return fmt.Errorf("%w: %s", cmp.Or(err, errNotYet), out)
			}
			return nil
		})
	}
}
