package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
	"tercet.dev/tercet/wal"
)

// TestDamagedLog flips a bit in the middle of a stopped follower's log. With --repair=false the node does not start; it names
// the file and the remedy, `tercet wal verify` finds the same place, the other nodes go on, and the remedy works.
func TestDamagedLog(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	seed := harness.Seed(t)
	c := harness.Start(t, harness.Options{Args: []string{"--repair=false"}})
	load := workload.Start(t, c, workload.Options{Seed: seed})
	load.WaitPublished(300)
	followers, _ := c.Followers()
	victim := followers[int(seed%2)]
	victim.Kill()
	c.WaitInSync(zonesWithout(c, victim)...)

	if out, errs, code := tercet(t, time.Minute, "wal", "verify", "--data", victim.Data); code != 0 {
		t.Fatalf("wal verify of a killed node's log exits with %d: %s%s", code, out, errs)
	}
	file, at := flipBit(t, victim)
	t.Logf("flipped a bit of %s at %d", file, at)
	out, errs, code := tercet(t, time.Minute, "wal", "verify", "--data", victim.Data)
	if code == 0 || !strings.Contains(out+errs, filepath.Base(file)) {
		t.Errorf("wal verify of a damaged log exits with %d and does not name %s: %s%s", code, filepath.Base(file), out, errs)
	}
	victim.Start()
	code, err := victim.Process().WaitExit(20 * time.Second)
	if err != nil {
		t.Fatalf("a node with a damaged log: %v", err)
	}
	if log := victim.Process().Log(); code == 0 || !strings.Contains(log, filepath.Base(file)) || !strings.Contains(log, "cluster replace "+victim.ID) {
		t.Errorf("a node with a damaged log exits with %d, and names %v and the remedy: %v", code,
			strings.Contains(log, filepath.Base(file)), strings.Contains(log, "cluster replace "+victim.ID))
	}
	load.WaitPublished(100)
	victim.Wipe()
	replace(t, c, victim)
	_, r := load.Finish()
	c.EqualHashes()
	valid(t, r, 400)
}

// flipBit appends an entry to a stopped node's log, so that no checkpoint covers it, and damages it.
func flipBit(t *testing.T, n *harness.Node) (file string, at int64) {
	t.Helper()
	w, err := wal.Open(wal.Options{Dir: filepath.Join(n.Data, "wal"), Prefill: -1})
	if err != nil {
		t.Fatal(err)
	}
	s := w.Shard(0)
	_, err = s.Append([]wal.Entry{{Index: max(s.Last(), s.Committed()) + 1, Data: []byte("needed")}})
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return flipInLog(t, n, func(entries []wal.Record) (wal.Record, int64) {
		last := entries[len(entries)-1]
		return last, last.Offset + last.Bytes - 1
	})
}

// flipInLog changes one bit of a stopped node's log. choose returns an entry and an offset in its segment.
func flipInLog(t *testing.T, n *harness.Node, choose func(entries []wal.Record) (wal.Record, int64)) (file string, at int64) {
	t.Helper()
	var entries []wal.Record
	if err := wal.Dump(nil, filepath.Join(n.Data, "wal"), func(r *wal.Record) error {
		if r.Kind == "entry" {
			entries = append(entries, *r)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	entry, at := choose(entries)
	file = filepath.Join(n.Data, "wal", fmt.Sprintf("%016x.wal", entry.Segment))
	content, err := os.ReadFile(file)
	if err == nil {
		content[at] ^= 1
		err = os.WriteFile(file, content, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return file, at
}

// replace carries out the documented remedy for a node whose data is gone: `tercet cluster replace`, and a start
// with --join. It returns when all zones are in sync.
func replace(t *testing.T, c *harness.Cluster, victim *harness.Node) time.Duration {
	t.Helper()
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *harness.Node) bool { return n == victim })
	start := time.Now()
	if out, errs, code := tercet(t, time.Minute, "cluster", "replace", victim.ID, "--server", others[0].URL()); code != 0 {
		t.Fatalf("tercet cluster replace exits with %d:\n%s%s", code, out, errs)
	}
	victim.StartWith("--join", others[0].Peer+","+others[1].Peer)
	c.WaitInSync(c.Zones()...)
	return time.Since(start)
}
