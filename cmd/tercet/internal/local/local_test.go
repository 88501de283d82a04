package local

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/internal/testing/testenv"
)

// childMode makes the test binary play a `tercet server`: "serve" answers as a node in sync until SIGTERM,
// "refuse" exits as one whose identity was wiped.
const childMode = "LOCAL_TEST_CHILD"

// childToken, if set, is the token that the nodes want.
const childToken = "LOCAL_TEST_TOKEN"

func TestMain(m *testing.M) {
	switch os.Getenv(childMode) {
	case "":
		goleak.VerifyTestMain(m)
	case "serve":
		os.Exit(serve(os.Args[2:]))
	case "refuse":
		os.Exit(refuse())
	}
}

func refuse() int {
	fmt.Fprintln(os.Stderr, "some [INFO] line")
	fmt.Fprintln(os.Stderr, "tercet: the data directory of a member is empty (on another node: tercet cluster replace n2 --server URL)")
	fmt.Fprintln(os.Stderr, "a trailing line")
	return 4
}

func serve(args []string) int {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	warn := make(chan os.Signal, 1)
	signal.Notify(warn, syscall.SIGUSR1)
	f := flag.NewFlagSet("server", flag.ExitOnError)
	addr := f.String("http", "", "")
	for _, name := range []string{"node-id", "zone", "data", "peer", "peers"} {
		f.String(name, "", "")
	}
	extra := f.String("extra", "", "the node refuses to start while there is a file of this name")
	_ = f.Parse(args) // exits on errors
	if _, err := os.Stat(*extra); err == nil {
		return refuse()
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/v1/cluster", func(w http.ResponseWriter, r *http.Request) {
		if token := os.Getenv(childToken); token != "" && r.Header.Get("Authorization") != "Bearer "+token {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, `{"leader":"n2","inSync":["a","b","c"]}`)
	})
	var asked atomic.Int32
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		// As a node that has not read the cluster's tokens yet.
		if n := asked.Add(1); n <= 2 {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		if asked.Load() == 3 {
			fmt.Fprintln(os.Stderr, "2026-01-01T00:00:00Z [INFO]  said ready")
		}
	})
	l, err := net.Listen("tcp", "127.0.0.1"+*addr)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fmt.Fprintln(os.Stderr, "2026-01-01T00:00:00Z [WARN]  too early "+strings.Join(args, " "))
	go func() { _ = http.Serve(l, mux) }()
	go func() {
		<-warn
		fmt.Fprintln(os.Stderr, "2026-01-01T00:00:00Z [ERROR] tercet.raft.hraft: an election")
		fmt.Fprintln(os.Stderr, "2026-01-01T00:00:00Z [WARN]  a warning")
	}()
	<-signals
	fmt.Fprintln(os.Stderr, "2026-01-01T00:00:00Z [WARN]  too late")
	fmt.Fprintln(os.Stderr, "drained")
	return 0
}

// start starts a cluster of fakes and collects the notices.
func start(t *testing.T, mode string, o Options) (*Cluster, func() string) {
	t.Helper()
	t.Setenv(childMode, mode)
	t.Setenv("TERCET_ZONE", "must not reach the children")
	self, err := launch.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var notices []string
	o.Binary, o.Data = self, t.TempDir()
	o.Notice = func(line string) {
		mu.Lock()
		defer mu.Unlock()
		notices = append(notices, line)
	}
	c, err := Start(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Stop)
	return c, func() string {
		mu.Lock()
		defer mu.Unlock()
		return strings.Join(notices, "\n")
	}
}

// TestToken: a cluster that has tokens comes up without one, too, and says what is missing.
func TestToken(t *testing.T) {
	t.Setenv(childToken, "secret")
	c, _ := start(t, "serve", Options{Token: "secret"})
	waitInSync(t, c)
	c, _ = start(t, "serve", Options{Token: "another"})
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if _, err := c.WaitInSync(ctx); !errors.Is(err, ErrToken) {
		t.Errorf("without a good token: %v", err)
	}
}

func waitInSync(t *testing.T, c *Cluster) launch.Status {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	s, err := c.WaitInSync(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// await waits for a condition.
var await = testenv.Eventually

func TestStartAndStop(t *testing.T) {
	c, notices := start(t, "serve", Options{Args: func(i int) []string { return []string{"--extra", "x" + strconv.Itoa(i)} }})
	if s := waitInSync(t, c); s.Leader != "n2" {
		t.Errorf("leader %q", s.Leader)
	}
	for _, n := range c.Nodes {
		await(t, n.ID+" to have been ready before the cluster was", func() bool {
			log, err := os.ReadFile(n.LogFile)
			return err == nil && strings.Contains(string(log), "said ready")
		})
	}
	pids := c.Pids()
	if pids[0] == 0 || pids[0] == pids[1] || pids[1] == pids[2] || pids[2] == 0 {
		t.Fatalf("pids %v", pids)
	}
	for i, n := range c.Nodes {
		if pid, err := os.ReadFile(n.PidFile); err != nil || strings.TrimSpace(string(pid)) != strconv.Itoa(pids[i]) {
			t.Errorf("pid file of %s: %q, %v", n.ID, pid, err)
		}
	}
	for i, n := range c.Nodes {
		if err := syscall.Kill(pids[i], syscall.SIGUSR1); err != nil {
			t.Fatal(err)
		}
		await(t, "the warning of "+n.ID, func() bool {
			return strings.Contains(notices(), "["+n.ID+"] 2026-01-01T00:00:00Z [WARN]  a warning")
		})
	}
	c.Stop()
	if strings.Contains(notices(), "too ") || strings.Contains(notices(), "election") {
		t.Errorf("noise on the terminal:\n%s", notices())
	}
	for i, n := range c.Nodes {
		if _, err := os.Stat(n.PidFile); err == nil {
			t.Errorf("the pid file of %s is left", n.ID)
		}
		if syscall.Kill(pids[i], 0) == nil {
			t.Errorf("process %d of %s still runs", pids[i], n.ID)
		}
		log, err := os.ReadFile(n.LogFile)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(log), "drained") {
			t.Errorf("%s was not asked to drain: %q", n.ID, log)
		}
		for _, want := range []string{
			"--node-id " + n.ID, "--zone " + n.Zone, "--extra x" + strconv.Itoa(i),
			"--peers n1=" + c.Nodes[0].Peer + ",n2=" + c.Nodes[1].Peer + ",n3=" + c.Nodes[2].Peer,
		} {
			if !strings.Contains(string(log), want) {
				t.Errorf("%s was not started with %s: %q", n.ID, want, log)
			}
		}
	}
}

func TestRestart(t *testing.T) {
	c, notices := start(t, "serve", Options{Restart: true, RestartAfter: time.Millisecond})
	waitInSync(t, c)
	old := c.Pids()[1]
	if err := syscall.Kill(old, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	await(t, "a new process", func() bool { return c.Pids()[1] != old && c.Pids()[1] != 0 })
	waitInSync(t, c)
	await(t, "the notice", func() bool { return strings.Contains(notices(), "node n2 started again, pid") })
	if !strings.Contains(notices(), "node n2 (zone b) ended: signal: killed") {
		t.Errorf("notices %s", notices())
	}
}

// TestRefusal: a node that refuses to start is not started over and over, and its reason comes through.
func TestRefusal(t *testing.T) {
	c, _ := start(t, "refuse", Options{Restart: true, RestartAfter: time.Millisecond})
	_, err := c.WaitInSync(context.Background())
	var exit *ExitError
	if !errors.As(err, &exit) || exit.Code != 4 || !strings.HasPrefix(exit.Message, "exit status 4: the data directory of a member is empty") {
		t.Errorf("error %v", err)
	}
	select {
	case err := <-c.Failed():
		if !errors.As(err, &exit) {
			t.Errorf("failed with %v", err)
		}
	default:
		t.Error("Failed says nothing")
	}
}

// TestRefusalOfOne: when one node refuses to start the two others go on, and it is back once it does not any more.
func TestRefusalOfOne(t *testing.T) {
	wiped := filepath.Join(t.TempDir(), "wiped")
	c, notices := start(t, "serve", Options{Restart: true, RestartAfter: time.Millisecond, Args: func(int) []string { return []string{"--extra", wiped} }})
	waitInSync(t, c)
	before := c.Pids()
	if err := os.WriteFile(wiped, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(before[1], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	await(t, "the notice", func() bool {
		return strings.Contains(notices(), "node n2 (zone b) refuses to start: exit status 4: the data directory of a member is empty")
	})
	await(t, "the way out", func() bool {
		return strings.Contains(notices(), "tercet cluster replace n2 --server "+strings.Join(c.URLs(), ",")+" && mv "+filepath.Join(c.opts.Data, "n2"))
	})
	if err := os.Remove(wiped); err != nil {
		t.Fatal(err)
	}
	waitInSync(t, c)
	if now := c.Pids(); now[0] != before[0] || now[2] != before[2] {
		t.Errorf("the processes %v became %v", before, now)
	}
	if n := strings.Count(notices(), "refuses to start"); n != 1 {
		t.Errorf("the refusal is told %d times", n)
	}
}

// TestTakenPort: the error names the flag, whichever node's port it is.
func TestTakenPort(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := l.Addr().(*net.TCPAddr).Port
	for _, c := range []struct {
		flag string
		opts Options
	}{
		{"--http-port", Options{HTTPPort: taken}},
		{"--peer-port", Options{PeerPort: taken}},
		{"--peer-port", Options{PeerPort: taken - 2}},
	} {
		_, err := Start(c.opts)
		var port *PortError
		if !errors.As(err, &port) {
			t.Fatalf("%+v: error %v", c.opts, err)
		}
		// With taken-2 the ports below may be taken too; the flag is the same.
		if port.Flag != c.flag || !strings.Contains(err.Error(), c.flag) {
			t.Errorf("%+v: %v", c.opts, err)
		}
	}
}

// TestAlarming: what follows from a node's death is said once, and not by each of the others in its own words.
func TestAlarming(t *testing.T) {
	c := &Cluster{stopping: t.Context()}
	c.formed.Store(true)
	for line, want := range map[string]bool{
		"[WARN]  tercet.raft.peer: cannot connect: peer=n1 error=EOF":          false,
		"[WARN]  tercet.raft.hraft: heartbeat timeout reached":                 false,
		"[WARN]  tercet.raft: zone is away: leaving it out of the in-sync set": true,
		"[INFO]  tercet.raft: leading":                                         false,
		"panic: boom":                                                          true,
	} {
		if c.alarming(line) != want {
			t.Errorf("%s: want %v", line, want)
		}
	}
}

func TestPortIsDialledBeforeItIsBound(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c := &Cluster{opts: Options{HTTPPort: l.Addr().(*net.TCPAddr).Port}}
	if err := c.choosePorts(); err == nil || !strings.Contains(err.Error(), "a server answers at "+l.Addr().String()) {
		t.Errorf("got %v", err)
	}
}
