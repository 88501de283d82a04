//go:build !portable

package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// missedBytes is more than a checkpoint's interval and the log that is kept below it.
const missedBytes = 320 << 20

// leaveBehind kills a node and publishes missedBytes, after which it needs a snapshot if the cluster has Options.ShortLog.
func leaveBehind(t *testing.T, c *harness.Cluster, n *harness.Node) {
	c.EqualHashes()
	n.Kill()
	fill(t, c, "missed", missedBytes, nil)
}

var installedLine = regexp.MustCompile(`snapshot installed.*`)

// catchUp starts a node, waits until a snapshot has brought it in sync, and returns the payload
// bytes that it fetched, or -1 for a release that does not log them.
func catchUp(t *testing.T, c *harness.Cluster, n *harness.Node) (fetched int64) {
	t.Helper()
	return catchUpThen(t, c, n, func() {})
}

// catchUpThen is catchUp with a step between the install and the wait for the in-sync set.
func catchUpThen(t *testing.T, c *harness.Cluster, n *harness.Node, installed func()) (fetched int64) {
	t.Helper()
	installs := func() []string {
		log, _ := os.ReadFile(n.Log)
		return installedLine.FindAllString(string(log), -1)
	}
	before, start := len(installs()), time.Now()
	n.Start()
	harness.Until(t, time.Minute, "a snapshot to be installed", func() error {
		if len(installs()) == before {
			return errors.New("none is logged")
		}
		return nil
	})
	installed()
	n.WaitReady()
	c.WaitInSync(c.Zones()...)
	line := installs()[before]
	t.Logf("in sync after %v: %s", time.Since(start), line)
	c.EqualHashes()
	m := regexp.MustCompile(`fetched_bytes\W+(\d+)`).FindStringSubmatch(line)
	if m == nil {
		return -1
	}
	fetched, _ = strconv.ParseInt(m[1], 10, 64)
	return fetched
}

// deletedLiveBytes returns the size of the live payloads in the packs that a node has deleted to make room for snapshots.
func deletedLiveBytes(n *harness.Node) (total int64) {
	log, _ := os.ReadFile(n.Log)
	for _, m := range regexp.MustCompile(`deleted an outdated pack.*live_bytes\W+(\d+)`).FindAllSubmatch(log, -1) {
		size, _ := strconv.ParseInt(string(m[1]), 10, 64)
		total += size
	}
	return total
}

// A node that was down gets the log, also from a leader that was a follower meanwhile, and from one that has restarted.
func TestRebootNeedsNoSnapshot(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	beside(t)
	c := harness.Start(t, harness.Options{SlowDisks: true})
	followers, leader := c.Followers()
	absent, next := followers[0], followers[1]
	leaveBehind(t, c, absent)
	next.Stop()
	next.Start()
	c.WaitInSync(leader.Zone, next.Zone)
	fill(t, c, "missed", missedBytes/2, nil)
	says(t, next, "cluster transfer "+next.ID, "leader "+next.ID)
	absent.SetSyncDelay(100 * time.Millisecond)
	absent.Start()
	for _, n := range c.Nodes {
		says(t, n, "cluster status", absent.ID+" is catching up: ", "MiB of the log replayed")
	}
	if res, err := http.Get(absent.URL() + "/readyz?insync"); err != nil || res.Body.Close() != nil || res.StatusCode == http.StatusOK {
		t.Errorf("/readyz?insync of a node that is catching up: %v, %v", res, err)
	}
	absent.SetSyncDelay(0)
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
	if log, _ := os.ReadFile(absent.Log); installedLine.Match(log) {
		t.Error("the node has needed a snapshot")
	}
	harness.Until(t, time.Minute, "the log to shrink", func() error {
		if segments, _ := filepath.Glob(filepath.Join(leader.Data, "wal", "*.wal")); len(segments) > 6 {
			return fmt.Errorf("%d segments", len(segments))
		}
		return nil
	})
}

func TestCatchUpAndRepairsOnAnEightyPercentFullDisk(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	beside(t)
	const size = 2 << 30
	disk, others := harness.MountSmall(t, size), t.TempDir()
	c := harness.Start(t, harness.Options{ShortLog: true, DataDir: func(id string) string {
		if id == "n3" {
			return filepath.Join(disk.Dir, id)
		}
		return filepath.Join(others, id)
	}})
	n := c.Node("n3")
	fill(t, c, "stored", 512<<20, nil)
	leaveBehind(t, c, n)
	// A node that is short of space stays out of the in-sync set, so it gets the space back after each install.
	// The log's next segments take a part of that room. If the rest is too little, the node replaces its partly filled packs.
	if fetched, deleted := catchUpThen(t, c, n, disk.Fill(size/5)), deletedLiveBytes(n); fetched-deleted > missedBytes*11/10 || deleted > missedBytes/2 {
		t.Errorf("the node missed %d bytes, deleted %d to make room, and fetched %d", missedBytes, deleted, fetched)
	}

	for _, lost := range []string{"wal/*.wal", "engine/gen-*/MANIFEST-*"} {
		n.Kill()
		files, _ := filepath.Glob(filepath.Join(n.Data, lost))
		setAside, _ := filepath.Glob(filepath.Join(n.Data, "damaged-*"))
		for _, file := range append(files, setAside...) {
			if err := os.RemoveAll(file); err != nil {
				t.Fatal(err)
			}
		}
		if fetched := catchUpThen(t, c, n, disk.Fill(size/5)); fetched > missedBytes { // at most the log since its checkpoint
			t.Errorf("without %s, the repair fetched %d bytes", lost, fetched)
		}
	}
}

func TestSnapshotsBetweenReleases(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	beside(t)
	t.Run("oldest", func(t *testing.T) { exchangeSnapshots(t, harness.BinaryOfRelease(t, "0.9.0")) })
	t.Run("latest", func(t *testing.T) { exchangeSnapshots(t, harness.ReleasedBinary(t)) })
}

func exchangeSnapshots(t *testing.T, released string) {
	c := harness.Start(t, harness.Options{ShortLog: true, Binary: released})
	n := c.Node("n3")
	leaveBehind(t, c, n)
	n.Binary = harness.Binary(t)
	catchUp(t, c, n)

	old := c.Node("n1")
	leaveBehind(t, c, old)
	harness.Until(t, time.Minute, "the upgraded node to lead", func() error {
		if _, errs, _ := tercet(t, time.Minute, "cluster", "transfer", n.ID, "--server", n.URL()); c.Leader() != n {
			return errors.New(errs)
		}
		return nil
	})
	catchUp(t, c, old)
}

// TestCatchUpFigures logs the bytes sent to a node with TERCET_CATCHUP_GIB stored.
func TestCatchUpFigures(t *testing.T) {
	testenv.Integration(t)
	gib, err := strconv.ParseInt(os.Getenv("TERCET_CATCHUP_GIB"), 10, 64)
	if err != nil {
		t.Skip("set TERCET_CATCHUP_GIB")
	}
	c := harness.Start(t, harness.Options{ShortLog: true})
	fill(t, c, "stored", gib<<30, nil)
	c.WaitInSync(c.Zones()...)
	followers, _ := c.Followers()
	leaveBehind(t, c, followers[0])
	if fetched := catchUp(t, c, followers[0]); fetched < 0 || fetched > missedBytes*11/10 {
		t.Errorf("the node missed %d bytes and fetched %d", missedBytes, fetched)
	}
}
