package engine

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// keyBench applies entries to an engine on disk, with checkpoints beside it as a node makes them.
type keyBench struct {
	b       *testing.B
	e       *Engine
	index   uint64
	fx      proto.Effects
	results []proto.Result
}

func newKeyBench(b *testing.B) *keyBench {
	e, err := Open(Options{Dir: b.TempDir(), FS: vfs.Default})
	if err != nil {
		b.Fatal(err)
	}
	stop := make(chan struct{})
	var checkpoints sync.WaitGroup
	checkpoints.Go(func() {
		for tick := time.Tick(250 * time.Millisecond); ; {
			select {
			case <-stop:
				return
			case <-tick:
				if e.NeedsCheckpoint() {
					e.Checkpoint() // a failure stops Apply too
				}
			}
		}
	})
	b.Cleanup(func() {
		close(stop)
		checkpoints.Wait()
		e.Close()
	})
	k := &keyBench{b: b, e: e}
	k.apply(entryOf(testStart, []proto.Command{&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level3}}))
	return k
}

func (k *keyBench) apply(entry []byte) {
	var err error
	k.index++
	if k.results, err = k.e.Apply(k.index, 1, entry, k.results[:0], &k.fx); err != nil || k.results[0].Code != errs.OK {
		k.b.Fatal(err, k.results)
	}
}

// BenchmarkListPushPop is one LPUSH and one RPOP of 100 bytes, on a short list, a long one, and one that was long.
func BenchmarkListPushPop(b *testing.B) {
	const batch = 50
	element := " " + strings.Repeat("x", 100)
	for _, c := range []struct{ pushed, popped int }{{10_000, 0}, {10_000_000, 0}, {10_010_000, 10_000_000}} {
		b.Run(fmt.Sprintf("pushed=%d/popped=%d", c.pushed, c.popped), func(b *testing.B) {
			k := newKeyBench(b)
			fill := entryOf(testStart, []proto.Command{callOf("lpush q" + strings.Repeat(element, 1000))})
			for range c.pushed / 1000 {
				k.apply(fill)
			}
			drain := entryOf(testStart, []proto.Command{callOf("rpop q 1000")})
			for range c.popped / 1000 {
				k.apply(drain)
			}
			var pairs []proto.Command
			for range batch {
				pairs = append(pairs, callOf("lpush q"+element), callOf("rpop q"))
			}
			entry := entryOf(testStart, pairs)
			for b.Loop() {
				k.apply(entry)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*batch), "ns/pair")
		})
	}
}

// BenchmarkBulkWrite is one command with the most arguments that the Valkey port takes, on a new key. Apply is busy for that long.
func BenchmarkBulkWrite(b *testing.B) {
	for _, name := range []string{"rpush", "sadd", "hset", "zadd"} {
		b.Run(name, func(b *testing.B) {
			k, args := newKeyBench(b), fieldsOf(name, "")
			for i := len(args); i < 1<<20; i++ {
				args = append(args, strconv.AppendInt(nil, int64(i)*2654435761%1e12, 10))
			}
			for i := 0; b.Loop(); i++ {
				args[1] = strconv.AppendInt(nil, int64(i), 10)
				k.apply(entryOf(testStart, []proto.Command{&proto.Call{Args: args}}))
			}
		})
	}
}
