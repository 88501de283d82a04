//go:build !portable

package cost

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/test/harness"
)

// A cluster is three nodes set up so that their counts repeat.
type cluster struct {
	*harness.Cluster
	// pprof holds a client of each node's --bench-listen endpoint, by node ID.
	pprof map[string]*harness.Client
}

// tmpfs holds the data directories, so that a node whose threads all sleep has no disk write in flight.
const tmpfs = "/dev/shm"

// startCluster skips the test on a machine where the recorded counts do not apply.
func startCluster(t *testing.T) *cluster {
	if os.Getenv("TERCET_TEST_RACE") == "1" {
		t.Skip("the race detector changes allocation counts")
	}
	if _, err := os.ReadFile("/proc/self/io"); err != nil {
		t.Skipf("no I/O accounting: %v", err)
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(tmpfs, &fs); err != nil || fs.Type != unix.TMPFS_MAGIC || fs.Bavail*uint64(fs.Bsize) < 2<<30 {
		t.Skipf("needs 2 GiB free on a tmpfs at %s", tmpfs)
	}
	dir, err := os.MkdirTemp(tmpfs, "tercet-cost-")
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	c := &cluster{pprof: map[string]*harness.Client{}}
	c.Cluster = harness.Start(t, harness.Options{
		DataDir: func(id string) string { return filepath.Join(dir, id) },
		// With one P, goroutines run in the same order on every machine. Without heap sampling, the heap profile is
		// empty and costs a constant number of allocations.
		Wrap: func(string) []string { return []string{"env", "GOMAXPROCS=1", "GODEBUG=memprofilerate=0"} },
		NodeArgs: func(id string) []string {
			addr := harness.FreeAddr(t)
			c.pprof[id] = harness.NewClient("http://" + addr)
			t.Cleanup(c.pprof[id].Close)
			return []string{"--bench-listen", addr, "--zone-timeout", "1m", "--disk-reserve", "1MiB"}
		},
	})
	for _, n := range c.Nodes {
		if maps, _ := os.ReadFile(procPath(n, "maps")); !bytes.Contains(maps, []byte("[aio]")) {
			t.Skipf("the WAL does not use O_DIRECT and asynchronous I/O on %s, so it makes other system calls", tmpfs)
		}
	}
	return c
}

func procPath(n *harness.Node, name string) string {
	return fmt.Sprintf("/proc/%d/%s", n.Process().PID, name)
}

// term waits for a leader and returns its Raft term.
func (c *cluster) term() (term uint64) {
	harness.Until(c.TB, 20*time.Second, "the leader's term", func() error {
		leader, err := c.FindLeader()
		if err != nil {
			return err
		}
		status, err := leader.Cluster()
		term = status.Term
		return err
	})
	return term
}

// waitIdle waits until each node in turn has no runnable thread. It sends the nodes nothing, so it adds to no counter.
func waitIdle(nodes ...*harness.Node) error {
	deadline := time.Now().Add(harness.Patience(10 * time.Second))
	for _, n := range nodes {
		for runnable(n) {
			if time.Now().After(deadline) {
				return fmt.Errorf("%s does not become idle", n.ID)
			}
			// Go's timers round up to a millisecond, which would let more background work into each sample.
			unix.Nanosleep(&unix.Timespec{Nsec: 50_000}, nil)
		}
	}
	return nil
}

func runnable(n *harness.Node) bool {
	threads, _ := os.ReadDir(procPath(n, "task"))
	for _, thread := range threads {
		// The state follows the program name, which is in parentheses.
		if stat, _ := os.ReadFile(procPath(n, "task/"+thread.Name()+"/stat")); bytes.Contains(stat, []byte(") R ")) {
			return true
		}
	}
	return false
}
