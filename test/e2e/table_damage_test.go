package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/testing/pebbletest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

const blockDamage = "16 damaged bytes"

// TestDamagedBlockIsRepaired changes 16 bytes in each kind of block, on a follower that is short of CPU.
func TestDamagedBlockIsRepaired(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	followers, leader := c.Followers()
	victim, api := followers[0], leader.NewClient()
	defer api.Close()
	scrub := func(t *testing.T) {
		t.Helper()
		if out, errs, code := tercet(t, time.Minute, "cluster", "scrub", "--server", leader.URL()); code != 0 {
			t.Fatalf("the scrub exits with %d:\n%s%s", code, out, errs)
		}
	}
	storeSmallBlocks(t, leader)
	untilTaken(t, api, "later", [][]byte{make([]byte, 5000)}, map[string]string{"Vqs-Delay-Seconds": "3600"})
	c.EqualHashes()
	scrub(t) // makes a checkpoint
	for _, kind := range pebbletest.CommonKinds {
		t.Run(kind, func(t *testing.T) {
			for stream := 0; ; stream++ {
				if kind == "range deletions" {
					// Compactions drop the earlier ones. The victim writes this topic's when it stops.
					conn := resptest.Dial(t, leader.Valkey)
					conn.Send(resptest.Encode("DEL", fmt.Sprint("s", stream)))
					if r, err := resptest.Read(conn.In); err != nil || r.Kind == '-' {
						t.Fatalf("DEL: %+v, %v", r, err)
					}
					c.EqualHashes()
				}
				if damageAndRepair(t, victim, kind) {
					return
				}
				if stream == 20 {
					t.Fatal("the node never had to read such a block")
				}
				t.Log("a compaction has dropped the block without reading it")
			}
		})
		if t.Failed() {
			return
		}
		scrub(t)
	}
	c.EqualHashes()
}

// damageAndRepair restarts a node with a damaged file, waits until it serves without that file, and reports whether it made a repair.
func damageAndRepair(t *testing.T, n *harness.Node, kind string) bool {
	n.Stop()
	file, journal := damageBlock(t, n, kind), filepath.Join(n.Data, "repairs.json")
	os.Remove(journal) // or the disk would count as failing
	n.Start()
	if file == "" {
		harness.Until(t, 15*time.Second, "the restart", n.Ready)
		return false
	}
	defer starve(n.Process())()
	api := n.NewClient()
	defer api.Close()
	harness.Until(t, 15*time.Second, "the repair", func() error {
		if content, _ := os.ReadFile(file); !bytes.Contains(content, []byte(blockDamage)) {
			return n.Ready()
		}
		if _, err := os.Stat(journal); err != nil {
			api.Do(t.Context(), "POST", "/v1/cluster/scrub", nil, nil)
		}
		return errors.New("the damaged file is in use")
	})
	record, _ := os.ReadFile(journal)
	return bytes.Contains(record, []byte(`"kind": "store"`))
}

// storeSmallBlocks stores 20,000 messages, each in a block of its own.
func storeSmallBlocks(t *testing.T, n *harness.Node) {
	const streams = 500
	conn := resptest.Dial(t, n.Valkey)
	var round []byte
	for i := range streams {
		round = append(round, resptest.Encode("XADD", fmt.Sprint("s", i), "*", "f", "v")...)
	}
	for range 40 {
		conn.Send(round)
		for range streams {
			if r, err := resptest.Read(conn.In); err != nil || r.Kind == '-' {
				t.Fatalf("XADD: %+v, %v", r, err)
			}
		}
	}
}

// damageBlock damages the largest of a stopped node's files that have that kind of block. It returns "" if none has.
func damageBlock(t *testing.T, n *harness.Node, kind string) (largest string) {
	var content []byte
	files, _ := filepath.Glob(filepath.Join(n.Data, "engine", "gen-*", "0*"))
	for _, file := range files {
		if data, _ := os.ReadFile(file); len(data) > len(content) && pebbletest.Offset(t, file, data, kind) >= 0 {
			largest, content = file, data
		}
	}
	if largest == "" {
		return ""
	}
	copy(content[pebbletest.Offset(t, largest, content, kind):], blockDamage)
	if err := os.WriteFile(largest, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return largest
}

// starve lets a process run for a quarter of the time, as a CPU quota does, until stop is called.
func starve(p *harness.Process) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for syncutil.Sleep(ctx, 25*time.Millisecond) {
			p.Signal(syscall.SIGSTOP)
			syncutil.Sleep(ctx, 75*time.Millisecond)
			p.Signal(syscall.SIGCONT)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
