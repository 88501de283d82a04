package engine

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// A step of a scan passes only so many deleted rows, whether they are in the write buffer or in the store.
func TestScanEndsEarlyAmongDeletedRows(t *testing.T) {
	const kept, all = 10, 20_000
	l := openTest(t, Options{})
	defer l.close()
	l.initLevel(feature.Level10)
	each := func(command, format string, from int) {
		for ; from < all; from += 1000 {
			var words strings.Builder
			for i := from; i < min(from+1000, all); i++ {
				fmt.Fprintf(&words, format, i)
			}
			l.call(0, command+words.String())
		}
	}
	each("mset", " m%d v", 0)
	each("zadd z", " 0 m%d", 0)
	l.checkpoint()
	// An open snapshot keeps compactions from dropping the tombstones.
	defer l.e.shard.Store.DB.NewSnapshot().Close()
	each("del", " m%d", kept)
	each("zrem z", " m%d", kept)
	for _, where := range []string{"buffer", "store"} {
		for _, command := range []string{"scan %s count 1000 match m*", "zscan z %s count 1000 noscores"} {
			var seen []string
			steps := 0
			for cursor := "0"; steps == 0 || cursor != "0"; steps++ {
				reply := replyOf(t, l.ask(*readOf(fmt.Sprintf(command, cursor))).Value)
				cursor = string(reply.Items[0].Bytes)
				for _, name := range reply.Items[1].Items {
					seen = append(seen, string(name.Bytes))
				}
			}
			slices.Sort(seen)
			if strings.Join(seen, "") != "m0m1m2m3m4m5m6m7m8m9" || steps < all/int(2*kv.StepSkips) {
				t.Errorf("%s in the %s: %v after %d steps", command, where, seen, steps)
			}
		}
		want(t, "KEYS", len(replyOf(t, l.ask(*readOf("keys m*")).Value).Items), kept)
		want(t, "RANDOMKEY", len(replyOf(t, l.ask(*readOf("randomkey")).Value).Bytes) > 0, true)
		l.checkpoint()
	}
}

func TestRangeReadsNoDeletedBlocks(t *testing.T) {
	const last = 9000
	l := openTest(t, Options{})
	defer l.close()
	var deleted []proto.StreamID
	for ms := uint64(1); ms <= last; ms++ {
		l.add("s", sid(ms, 0), "f", "v")
		if ms != 1 && ms != 4100 && ms != last {
			deleted = append(deleted, sid(ms, 0))
		}
	}
	l.checkpoint()
	l.do(&proto.StreamDelete{Key: "s", IDs: deleted})
	l.close()
	l.open() // with empty caches
	reads := &l.e.shard.Store.RowsRead
	for _, reverse := range []bool{false, true} {
		before := reads.Load()
		entries := l.rng("s", sid(0, 0), sid(math.MaxInt64, 0), 10, reverse)
		if n := reads.Load() - before; strings.Count(entries, "-0") != 3 || n > 200 {
			t.Errorf("%s after reading %d headers", entries, n)
		}
	}
}
