package raft

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/pin"
)

func TestHungFollowerDoesNotPinTheLeadersFiles(t *testing.T) {
	testenv.Integration(t)
	var hung atomic.Bool
	resumed := make(chan struct{})
	resume := sync.OnceFunc(func() { close(resumed) })
	defer resume()
	c := newRepairing(t, func(cfg *Config) {
		if cfg.Name == "n3" {
			cfg.test.fs = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "gen-000002") {
					hung.Store(true)
					<-resumed
				}
				return nil
			}))
		}
	})
	c.stop("n3")
	c.write(50)
	(&scrubbed{cluster: c.cluster}).discardLogs()
	leader := c.leader()
	c.start("n3")
	c.eventually("the disk to hang", hung.Load)
	pinned := func() bool {
		files, _ := filepath.Glob(filepath.Join(c.dirs[leader], "engine", "export*", "pack-*"))
		return len(files) > 0
	}
	if !pinned() {
		t.Fatal("the leader has no export")
	}
	for deadline := time.Now().Add(2 * time.Minute); pinned(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the leader keeps its export")
		}
	}
	resume()
	c.verify()
}

func TestUnreadBackupGivesWayToAFullDisk(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	n := c.node(c.leader())
	b, err := n.Backup(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	for _, lowDisk := range []bool{false, true} {
		for p := range n.replica.Pins().All {
			p.Expire(time.Now().Add(time.Hour), lowDisk)
		}
		if _, err := b.Open(logTailName); errors.Is(err, pin.ErrStalled) != lowDisk {
			t.Errorf("low disk %t: %v", lowDisk, err)
		}
	}
	families, _ := n.metrics.registry.Gather()
	for _, f := range families {
		if f.GetName() == "tercet_transfer_idle_seconds" && strings.Contains(f.String(), "released") {
			return
		}
	}
	t.Error("no metric names the backup")
}

// smallVolume is a store's file system with a fixed capacity for packs.
type smallVolume struct {
	vfs.FS
	capacity int64
}

func (v smallVolume) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	paths, _ := filepath.Glob(filepath.Join(dir, "gen-*", "pack-*"))
	var files []os.FileInfo
	for _, path := range paths {
		info, err := os.Stat(path)
		if err == nil && !slices.ContainsFunc(files, func(f os.FileInfo) bool { return os.SameFile(f, info) }) {
			files, v.capacity = append(files, info), v.capacity-info.Size()
		}
	}
	return vfs.DiskUsage{AvailBytes: uint64(max(v.capacity, 0))}, nil
}

// The outdated pack also holds a few messages that are still needed.
//
//tier:slow
func TestCatchUpAfterTheDataHasTurnedOver(t *testing.T) {
	for _, damaged := range []bool{false, true} {
		t.Run(fmt.Sprint("damaged=", damaged), func(t *testing.T) {
			var volume vfs.FS
			c := newRepairing(t, func(cfg *Config) { cfg.test.fs, cfg.DiskReserve = volume, 256<<20 })
			fill := func(topic string) {
				for range 100 {
					must(t, c.node(c.leader()), Proposal{Command: publishCommand(topic, strings.Repeat("x", 13<<10))})
				}
				c.checkpoint()
			}
			fill("old")
			c.stop("n3")
			must(t, c.node(c.leader()), Proposal{Command: (&proto.TopicDelete{Topic: "old"}).AppendTo(nil)})
			fill("new")
			(&scrubbed{cluster: c.cluster}).discardLogs()
			leader := c.leader()
			c.stop(leader) // its request that waits for n3 has new entries, which would make the snapshot fit
			c.start(leader)
			c.checkpoint()
			volume = smallVolume{vfs.Default, directory.StoreRoom(c.node(leader).cfg.DiskReserve) + 2<<20} // from n3's next start
			if !damaged {
				snapshot := c.node(c.leader()).replica.Engine.Durable().Index
				c.start("n3")
				c.check(c.node("n3").replica.WaitApplied(testContext(t), snapshot)) // verify would read the deleted pack
				c.verify()
				return
			}
			packs := func(name string) []string {
				paths, _ := filepath.Glob(filepath.Join(c.dirs[name], "engine", "gen-000001", "pack-*"))
				return paths
			}
			for _, path := range append(packs("n1"), packs("n2")...) {
				c.check(os.Truncate(path, 0)) // which neither node has noticed
			}
			before := packs("n3")
			c.start("n3")
			c.eventually("the refusal", func() bool { return strings.Contains(c.node("n1").Status().Hint, "n3 cannot catch up") })
			if !slices.Contains(packs("n3"), before[0]) {
				t.Errorf("n3 had %v, and has %v", before, packs("n3"))
			}
		})
	}
}
