package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
)

// publishBlocks publishes blocks of messages that last for a day. If mixed, every other block lasts for two.
func publishBlocks(l *testLog, blocks, size int, mixed bool) {
	for i := range blocks {
		m := proto.NewMessage{Retention: oneDay, RetentionDefault: true}
		if mixed && i%2 == 0 {
			m.Retention *= 2
		}
		l.apply(copiesOf(size, m))
		l.pass(time.Millisecond)
	}
}

// tickUntil passes each entry that the engine asks for to step, up to a cluster time.
func tickUntil(l *testLog, end int64, step func(tick func())) {
	for l.now.Cluster < end {
		next, _ := l.e.shard.NextTick()
		l.pass(time.Duration(min(max(next, l.now.Cluster+50), end)-l.now.Cluster) * time.Millisecond)
		step(func() { l.apply(&proto.Tick{}) })
	}
}

func TestBacklogWithoutAGroupIsScannedInSteps(t *testing.T) {
	const blocks, size = 300, 512
	for _, mixed := range []bool{false, true} {
		for _, story := range []string{"idle", "restart", "short retention", "outage", "upgrade"} {
			t.Run(fmt.Sprint(story, ", mixed ", mixed), func(t *testing.T) {
				l := backlogLog{openTest(t, Options{RecentBytes: -1, scanLimit: 10_000}), t}
				t.Cleanup(l.close)
				level, expiry, parked := uint32(feature.Level11), l.now.Cluster+oneDay.Milliseconds(), blocks*size
				if story == "upgrade" {
					level = feature.Level10
				}
				if mixed {
					parked /= 2
				}
				l.do(&proto.Init{ClusterID: "c", Level: level})
				publishBlocks(l.testLog, blocks, size, mixed)
				l.restart() // which empties the cache of headers
				switch story {
				case "upgrade":
					l.do(&proto.Level{Level: feature.Level11})
				case "short retention":
					l.do(copiesOf(1, proto.NewMessage{Retention: time.Second, RetentionDefault: true}))
					parked++
				case "restart", "outage":
					l.pass(time.Duration(expiry-l.now.Cluster)*time.Millisecond - 3*time.Second)
					l.do(&proto.Tick{})
					l.restart()
				}
				if story == "outage" {
					l.elapse(time.Hour)
				}
				tickUntil(l.testLog, expiry+time.Minute.Milliseconds(), func(tick func()) {
					if reads := l.rowsRead(tick); reads > blocks/2 {
						t.Errorf("one entry read %d rows, of %d headers", reads, blocks)
					}
				})
				a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: inventory.UnroutedGroup})
				if err != nil {
					t.Fatal(err)
				}
				g := a.Groups[0]
				want(t, "dead letters and losses", fmt.Sprint(g.Parked, g.Lost.Total()), fmt.Sprint(parked, 0))
			})
		}
	}
}

// The timers are local, and a node that starts derives them from the size of the backlog.
func TestRestartDoesNotMoveTheUnroutedGroup(t *testing.T) {
	more := copiesOf(500, proto.NewMessage{Retention: 2 * oneDay, RetentionDefault: true})
	for name, change := range map[string]proto.Command{
		"publish": more,
		"purge":   &proto.Purge{Topic: "t"},
		"xadd":    &proto.StreamAdd{Key: "t", By: proto.AddAuto, Fields: fieldsOf("f", "v")},
		"delete":  &proto.GroupDelete{Topic: "t", Group: inventory.UnroutedGroup},
	} {
		var hashes [2][]any
		for node := range hashes {
			l := backlogLog{openTest(t, Options{}), t}
			l.initLevel(feature.Level11)
			expiry := l.now.Cluster + oneDay.Milliseconds()
			publishBlocks(l.testLog, 20, 512, false)
			for _, left := range []int64{1000, 40} { // before and after the group is created
				for l.now.Cluster = max(l.now.Cluster, expiry-left-200); l.now.Cluster < expiry-left; l.elapse(10 * time.Millisecond) {
					hashes[node] = append(hashes[node], l.fullHash())
				}
				l.apply(change, more, more, more)
				if node == 1 {
					l.restart()
				}
			}
			l.elapse(time.Second)
			hashes[node] = append(hashes[node], l.fullHash())
			l.close()
		}
		want(t, name+": the hashes agree", slices.Equal(hashes[0], hashes[1]), true)
	}
}

// BenchmarkFirstExpiryWithoutAGroup reports the longest entry up to the first expiry among two million messages.
func BenchmarkFirstExpiryWithoutAGroup(b *testing.B) {
	for _, mixed := range []bool{false, true} {
		b.Run(fmt.Sprint("mixed=", mixed), func(b *testing.B) {
			var longest time.Duration
			for b.Loop() {
				l := openTest(b, Options{})
				l.apply(&proto.Init{ClusterID: "c", Level: feature.Max})
				expiry := l.now.Cluster + oneDay.Milliseconds()
				publishBlocks(l, 200_000, 10, mixed)
				l.checkpoint()
				tickUntil(l, expiry+10, func(tick func()) {
					start := time.Now()
					tick()
					longest = max(longest, time.Since(start))
				})
				l.close()
			}
			b.ReportMetric(longest.Seconds()*1000, "longest-ms")
		})
	}
}
