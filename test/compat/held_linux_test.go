//go:build !portable

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

const jobsPerFault = 2000

// jobTally counts the deliveries of numbered jobs.
type jobTally struct {
	// receivers has, for each job, the count of repeats of the connection that got it last, during the job's fault.
	receivers []atomic.Pointer[atomic.Int32]
	// excess counts the repeats beyond one per connection and fault.
	distinct, repeats, excess atomic.Int64
}

func (j *jobTally) record(job int, connection *atomic.Int32) {
	earlier := j.receivers[job].Swap(connection)
	if earlier == nil {
		j.distinct.Add(1)
	} else {
		j.repeats.Add(1)
		if earlier.Add(1) > 1 {
			j.excess.Add(1)
		}
	}
}

// work pops at one node until ctx ends. Like a client library, it closes a connection that does not reply in time.
func (j *jobTally) work(ctx context.Context, addr, pop string, timeout time.Duration) {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		c, err := connect(addr)
		if err != nil {
			continue
		}
		for repeats := make([]atomic.Int32, len(j.receivers)/jobsPerFault); err == nil && ctx.Err() == nil; {
			var reply string
			c.nc.SetDeadline(time.Now().Add(timeout))
			c.send(pop)
			reply, err = c.reply()
			if job, invalid := strconv.Atoi(strings.Trim(reply, "[jobs ]")); err == nil && invalid == nil {
				j.record(job, &repeats[job/jobsPerFault])
			} else {
				time.Sleep(50 * time.Millisecond)
			}
		}
		c.nc.Close()
	}
}

// TestHeldPopsThroughFaults kills, freezes and cuts the power of leaders and followers while workers pop at all nodes. No job may be
// missing, and a fault may repeat one for each worker of its node. A campaign has 100,000 jobs and 50 faults.
func TestHeldPopsThroughFaults(t *testing.T) {
	testenv.Integration(t)
	const workersPerNode = 20
	faults, rng := harness.Scale(6, 50), harness.Rand(harness.Seed(t), "faults")
	disks := map[string]*harness.Filesystem{}
	c := harness.Start(t, harness.Options{Args: []string{"--wal-segment-size", "8MiB", "--disk-reserve", "64MiB"}, DataDir: func(id string) string {
		disks[id] = harness.MountExt4(t, 1<<30)
		return filepath.Join(disks[id].Dir, "data")
	}})
	settled(t, c.Leader().Valkey, "CONFIG SET at-least-once-pops jobs")
	tally := jobTally{receivers: make([]atomic.Pointer[atomic.Int32], faults*jobsPerFault)}
	ctx, stop := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()
	for _, n := range c.Nodes {
		for i := range workersPerNode {
			pop, timeout := "BRPOP jobs 0.2", time.Minute
			if i%5 == 0 {
				pop = "RPOP jobs"
			}
			if i%2 == 0 { // these give up during a freeze
				timeout = 700 * time.Millisecond
			}
			workers.Go(func() { tally.work(ctx, n.Valkey, pop, timeout) })
		}
	}
	for fault := range faults {
		followers, victim := c.Followers()
		if fault%2 == 1 {
			victim = followers[rng.IntN(2)]
		}
		first := fault * jobsPerFault
		awaitJobs := func() {
			harness.Until(t, 5*time.Second, "every job", func() error {
				if missing := int64(first+jobsPerFault) - tally.distinct.Load(); missing > 0 {
					return fmt.Errorf("%d jobs are missing after fault %d", missing, fault)
				}
				return nil
			})
		}
		pushOnce(t, victim.Valkey, first, first+jobsPerFault)
		for at, began := int64(first+rng.IntN(jobsPerFault/2)), time.Now(); tally.distinct.Load() <= at && time.Since(began) < patience; {
			time.Sleep(100 * time.Microsecond)
		}
		switch fault % 3 {
		case 0:
			victim.Kill()
			if fault%24 == 3 {
				awaitJobs() // the other nodes return them
			}
			victim.Start()
		case 1:
			victim.Pause()
			time.Sleep(time.Duration(800+rng.IntN(1500)) * time.Millisecond) // the length of the fault
			victim.Resume()
		case 2:
			victim.Pause()
			disks[victim.ID].CutPower()
			victim.Kill()
			disks[victim.ID].Restore()
			victim.Start()
		}
		settled(t, victim.Valkey, "LLEN jobs") // a node that keeps failing takes up to a minute longer to rejoin the in-sync set
		awaitJobs()
	}
	stop()
	workers.Wait()
	if excess := tally.excess.Load(); excess > 0 || tally.repeats.Load() > int64(faults*workersPerNode) {
		t.Errorf("%d repeats, of which %d are not a connection's first in their fault", tally.repeats.Load(), excess)
	}
	returns := map[string]int{}
	for _, n := range c.Nodes {
		for _, reason := range []string{"connection", "outage", "restart", "silence"} {
			returns[reason] += strings.Count(n.Process().Log(), " reason="+reason)
		}
	}
	t.Logf("%d jobs, %d faults, none missing, %d repeats; log lines of returns: %v", tally.distinct.Load(), faults, tally.repeats.Load(), returns)
	if returns["restart"]+returns["silence"] == 0 {
		t.Error("no fault has met an unconfirmed pop")
	}
	c.EqualHashes()
}

// TestHeldPopsThroughAPartition has workers that drop their job, as Celery does when it cannot record it. One closes its connection.
//
//tier:processes
func TestHeldPopsThroughAPartition(t *testing.T) {
	testenv.Integration(t)
	network := harness.NewNetwork(t)
	c := network.NewCluster("", harness.Options{})
	for _, n := range c.Nodes {
		network.Start(n)
	}
	settled(t, c.Leader().Valkey, "CONFIG SET at-least-once-pops jobs")
	for round := range 2 {
		c.WaitInSync(c.Zones()...)
		followers, victim := c.Followers()
		if round == 1 {
			victim = followers[0]
		}
		pushOnce(t, victim.Valkey, 2*round, 2*round+2)
		closes, waits := dial(t, victim.Valkey), dial(t, victim.Valkey)
		closes.must(t, "BRPOP jobs 0")
		waits.must(t, "BRPOP jobs 0")
		network.Partition(func(a, _ *harness.Node) bool { return a == victim })
		closes.nc.Close()
		if reply, err := dial(t, victim.Valkey).do("HSET unacked job 1"); err == nil && !strings.HasPrefix(reply, "-") {
			t.Fatalf("the cut-off node replied %s", reply)
		}
		network.Partition(nil)
		testenv.Eventually(t, "both jobs", func() bool { return settled(t, victim.Valkey, "LLEN jobs") == "2" })
		settled(t, victim.Valkey, "DEL jobs")
	}
}

// TestLeaderTransferRepeatsNoHeldPop leaves a pop at each node to be confirmed by time, and one by a close.
//
//tier:processes
func TestLeaderTransferRepeatsNoHeldPop(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	settled(t, c.Leader().Valkey, "CONFIG SET at-least-once-pops jobs")
	for round := range 3 {
		followers, leader := c.Followers()
		pushOnce(t, leader.Valkey, 6*round, 6*round+6)
		var closing []io.Closer
		for _, n := range c.Nodes {
			dial(t, n.Valkey).must(t, "RPOP jobs")
			w := dial(t, n.Valkey)
			w.must(t, "RPOP jobs")
			closing = append(closing, w.nc)
		}
		run(t, "", nil, harness.Binary(t), "cluster", "transfer", followers[0].ID, "--server", leader.URL())
		for i, n := range c.Nodes {
			closing[i].Close()
			testenv.Eventually(t, "the pops to be settled", func() bool {
				metrics, _ := n.Metrics()
				return strings.Contains(metrics, "tercet_compat_pops_held 0")
			})
		}
	}
	if got := settled(t, c.Leader().Valkey, "BRPOP jobs 0.5"); strings.Contains(got, "jobs") {
		t.Errorf("%s is repeated", got)
	}
}

// TestHeldPopReturnsAfterARestore takes a backup while a worker has not read its job, which is too large for its socket's buffer.
func TestHeldPopReturnsAfterARestore(t *testing.T) {
	testenv.Integration(t)
	n, backups := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0], t.TempDir()
	c, job := dial(t, n.Valkey), strings.Repeat("j", 2<<20)
	c.must(t, "CONFIG SET at-least-once-pops jobs")
	c.must(t, "LPUSH jobs "+job)
	dial(t, n.Valkey).send("RPOP jobs")
	testenv.Eventually(t, "the pop", func() bool { return c.must(t, "LLEN jobs") == "0" })
	run(t, "", nil, harness.Binary(t), "backup", "create", "--allow-plaintext", backups, "--server", n.URL())
	n.Kill()
	n.Wipe()
	run(t, "", nil, harness.Binary(t), "backup", "restore", "--live", backups, "--data", n.Data)
	n.StartWith()
	if got := settled(t, n.Valkey, "BRPOP jobs 60"); got != "[jobs "+job+"]" {
		t.Errorf("the restored cluster has %.40s", got)
	}
}

// pushOnce adds the jobs from first to below end, exactly once even if an outcome is unknown.
func pushOnce(t *testing.T, addr string, first, end int) {
	const script = `if redis.call('setnx', ARGV[1], 1) == 1 then for job = ARGV[1] + 0, ARGV[2] - 1 do redis.call('lpush', 'jobs', job) end end`
	testenv.Until(t, "the jobs to be added", func() error {
		reply, err := sendAll(addr, []string{encode("EVAL", script, "0", strconv.Itoa(first), strconv.Itoa(end))})
		if strings.HasPrefix(reply, "-") {
			return errors.New(reply)
		}
		return err
	})
}

// BenchmarkHeldPops has 20 BRPOP workers drain 1,000 jobs of 200 bytes from a plain and a held list in turn.
// It reports the median ratio of their rates.
func BenchmarkHeldPops(b *testing.B) {
	const workers, jobs = 20, 1000
	followers, leader := harness.Start(b, harness.Options{}).Followers()
	do := func(b *testing.B, line string) {
		if _, err := sendAll(leader.Valkey, []string{encode(strings.Fields(line)...)}); err != nil {
			b.Fatal(err)
		}
	}
	do(b, "CONFIG SET at-least-once-pops held")
	drain := func(b *testing.B, addr, key string) time.Duration {
		do(b, "LPUSH "+key+strings.Repeat(" "+strings.Repeat("j", 200), jobs))
		var wg sync.WaitGroup
		began := time.Now()
		for range workers {
			c, err := connect(addr)
			if err != nil {
				b.Fatal(err)
			}
			wg.Go(func() {
				defer c.nc.Close()
				for range jobs / workers {
					if reply, err := c.do("BRPOP " + key + " 0"); !strings.HasPrefix(reply, "[") {
						b.Error(reply, err)
					}
				}
			})
		}
		wg.Wait()
		return time.Since(began)
	}
	for _, at := range []struct{ name, addr string }{{"leader", leader.Valkey}, {"follower", followers[0].Valkey}} {
		b.Run(at.name, func(b *testing.B) {
			var ratios []float64
			for b.Loop() {
				ratios = append(ratios, drain(b, at.addr, "plain").Seconds()/drain(b, at.addr, "held").Seconds())
			}
			slices.Sort(ratios)
			b.ReportMetric(ratios[len(ratios)/2], "held/plain")
		})
	}
}
