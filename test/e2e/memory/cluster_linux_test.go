//go:build integration && !portable

package memory

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

var budget = flag.String("memory", "", "the nodes' --memory")

const mib = 1 << 20

func TestMain(m *testing.M) { harness.Main(m) }

// limited is a cluster whose nodes each have a cgroup. The test fails if one is killed.
type limited struct {
	*testing.T
	cluster *harness.Cluster
	cgroups map[string]*harness.Cgroup
}

// start starts a node for each limit, given in MiB.
func start(t *testing.T, limits ...int64) limited { return startWith(t, nil, limits...) }

func startWith(t *testing.T, args []string, limits ...int64) limited {
	return startCluster(t, harness.Options{Args: args}, limits...)
}

func startCluster(t *testing.T, opts harness.Options, limits ...int64) limited {
	groups := map[string]*harness.Cgroup{}
	opts.Nodes, opts.Wrap = len(limits), func(id string) []string { return groups[id].Wrap() }
	if *budget != "" {
		opts.Args = append(opts.Args, "--memory", *budget)
	}
	l := limited{t, harness.New(t, opts), groups}
	for i, n := range l.cluster.Nodes {
		groups[n.ID] = harness.MemoryCgroup(t, limits[i]*mib)
		t.Cleanup(func() {
			if groups[n.ID].Killed() != "0" {
				t.Errorf("%s ran out of memory", n.ID)
			}
		})
		n.Start()
	}
	l.cluster.WaitInSync(l.cluster.Zones()...)
	return l
}

func (l limited) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

// statusMiB returns a field of a node's /proc/PID/status.
func (l limited) statusMiB(n *harness.Node, field string) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Process().PID))
	l.must(err)
	_, rest, _ := strings.Cut(string(status), field+":")
	var kib int64
	_, err = fmt.Sscan(rest, &kib)
	l.must(err)
	return kib >> 10
}

// logPeaks logs each node's peak resident size.
func (l limited) logPeaks(when string) {
	l.Helper()
	for _, n := range l.cluster.Nodes {
		l.Logf("%s: %s has peaked at %d MiB", when, n.ID, l.statusMiB(n, "VmHWM"))
	}
}

// restart kills all nodes and starts them again.
func (l limited) restart() {
	l.logPeaks("before the restart")
	began := time.Now()
	for _, n := range l.cluster.Nodes {
		n.Kill()
	}
	for _, n := range l.cluster.Nodes {
		n.Start()
	}
	l.cluster.WaitInSync(l.cluster.Zones()...)
	l.logPeaks(fmt.Sprintf("after a restart of %.1f s", time.Since(began).Seconds()))
}

// each calls step with 0 to n-1, on several goroutines.
func (l limited) each(n int, step func(i int) error) {
	l.Helper()
	var next atomic.Int64
	workers, ctx := errgroup.WithContext(l.Context())
	for range 16 {
		workers.Go(func() error {
			for i := int(next.Add(1)); i <= n && ctx.Err() == nil; i = int(next.Add(1)) {
				if err := step(i - 1); err != nil {
					return err
				}
			}
			return nil
		})
	}
	l.must(workers.Wait())
}

// valkey is a connection to a node's Valkey port.
type valkey struct {
	limited
	conn *resptest.Conn
}

func (l limited) dial(n *harness.Node) valkey { return valkey{l, resptest.Dial(l.T, n.Valkey)} }

// want sends a command whose reply must begin with prefix.
func (v valkey) want(prefix string, args ...string) {
	v.Helper()
	r, err := v.conn.Do(args...)
	if err != nil {
		v.Fatalf("%.60q: %v", args[:min(len(args), 4)], err)
	}
	if got := string(r.Kind) + r.Text; !strings.HasPrefix(got, prefix) {
		v.Errorf("%.60q: got %.200s, want %s", args[:min(len(args), 4)], got, prefix)
	}
}

// pipeline sends up to n commands in pipelines of about 1 MiB, and returns the first error reply.
func (v valkey) pipeline(n int, command func(i int) []string) (refusal string) {
	v.Helper()
	for sent, read := 0, 0; sent < n && refusal == ""; {
		var commands []byte
		for ; sent < n && len(commands) < mib; sent++ {
			commands = append(commands, resptest.Encode(command(sent)...)...)
		}
		for v.must(v.conn.Send(commands)); read < sent; read++ {
			r, err := resptest.Read(v.conn.In)
			if err != nil {
				v.Fatalf("command %d: %v", read, err)
			}
			if r.Kind == '-' && refusal == "" {
				refusal = fmt.Sprintf("%s (command %d)", r.Text, read)
			}
		}
	}
	return refusal
}

// fill is pipeline for commands that must succeed.
func (v valkey) fill(n int, command func(i int) []string) {
	v.Helper()
	if refusal := v.pipeline(n, command); refusal != "" {
		v.Fatal(refusal)
	}
}
