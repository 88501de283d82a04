package engine

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/memfs"
	"tercet.dev/tercet/internal/testing/testenv"
)

// makeKeyWorkload builds n entries that are dense in commands on keys of all types. The level rises after the first tenth.
// The node that gives the results never makes a checkpoint, so all its rows are in memory.
func makeKeyWorkload(t *testing.T, rng *rand.Rand, n int) *workload {
	l := openTest(t, Options{})
	defer l.close()
	w, streams := &workload{}, streamCommands{rng: rng}
	for i := range n {
		l.pass(time.Duration(rng.IntN(2000)) * time.Millisecond)
		cmds := []proto.Command{streams.draw(), streams.draw(), drawCall(rng), drawCalls(rng)}
		switch i {
		case 0:
			cmds[0] = &proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level2}
		case n / 10:
			cmds[0], cmds[1] = &proto.StringSet{Key: "string", Value: []byte("7"), By: proto.Deadline{Set: true, Ms: 30_000}}, &proto.Level{Level: feature.Level3}
		}
		w.results = append(w.results, showResults(l.apply(cmds...)))
		_, hash := l.e.StateHash()
		w.hashes = append(w.hashes, hash)
	}
	w.entries, w.full = l.entries, l.fullHash()
	return w
}

// TestKeyspaceCrashAndInstall: checkpoints run beside Apply. A node that loses power at any moment, or that installs a snapshot,
// reaches the same replies, hashes and rows by replaying the log.
//
//tier:concurrent
func TestKeyspaceCrashAndInstall(t *testing.T) {
	const entries, step = 120, 15
	seeds := 1
	if campaign() {
		seeds = 200
	}
	start := testenv.Seed(t)
	for i := range seeds {
		rng := rand.New(rand.NewPCG(start+uint64(i), 9))
		w := makeKeyWorkload(t, rng, entries)
		must := func(what string, err error) {
			t.Helper()
			if err != nil {
				t.Fatalf("seed %d, %s: %v", start+uint64(i), what, err)
			}
		}
		fs := memfs.New()
		c := newCrasher(fs, rng, 30)
		o := Options{FS: errorfs.Wrap(fs, c), CacheBytes: 64 << 10, MemTableBytes: 256 << 10}
		node, joiner := openTest(t, o), openTest(t, Options{})
		c.mu.Lock()
		c.durable = func() uint64 { return node.e.Durable().Index }
		c.mu.Unlock()
		for end := step; end <= entries; end += step {
			done := make(chan error)
			go func() { _, err := node.e.Checkpoint(); done <- err }()
			must("applying", w.follow(node.e, end))
			must("the checkpoint", <-done)
			if end == entries/2 {
				must("the joiner", w.follow(joiner.e, 2*step))
				must("installing", install(joiner.e, node.e, new(atomic.Uint64)))
			}
		}
		must("the node", w.finish(node.e))
		must("after the install", w.finish(joiner.e))
		node.close()
		joiner.close()
		for _, p := range c.points {
			o.FS = p.fs
			recovered := openTest(t, o)
			if got := recovered.e.Durable().Index; got < p.durable {
				t.Errorf("the checkpoint of entry %d was durable, and that of %d is there", p.durable, got)
			}
			must("after a crash", w.finish(recovered.e))
			recovered.close()
		}
	}
}
