package backup

import (
	"slices"
	"testing"

	"tercet.dev/tercet/raft"
)

func TestPacerFollowsSyncLatency(t *testing.T) {
	const limit = 64 << 20
	disk := raft.DiskStats{SyncBuckets: []raft.SyncBucket{{Seconds: .002}, {Seconds: .004}, {Seconds: .008}, {Seconds: .016}}}
	observe := func(count uint64, seconds float64) {
		disk.Syncs += count
		disk.SyncBuckets = slices.Clone(disk.SyncBuckets)
		for i, b := range disk.SyncBuckets {
			if seconds <= b.Seconds {
				disk.SyncBuckets[i].Count += count
			}
		}
	}
	observe(10_000, .003)
	p := newPacer(limit, func() (raft.DiskStats, error) { return disk, nil })
	for _, step := range []struct {
		name       string
		intervals  int
		fast, slow uint64
		seconds    float64
		want       float64
	}{
		{"unchanged latency", 1, 1000, 0, 0, limit},
		{"under 1 % slow", 1, 995, 5, .015, limit},
		{"slower by less than twice", 1, 0, 1000, .004, limit},
		{"5 % slow", 1, 950, 50, .015, limit / 2},
		{"beyond the last bucket", 1, 0, 10, 1, limit / 4},
		{"slow for long", 10, 0, 100, .015, limit / paceFloor},
		{"recovered", 1, 1000, 0, 0, limit/paceFloor + limit/paceStep},
		{"idle", paceStep, 0, 0, 0, limit},
	} {
		for range step.intervals {
			observe(step.fast, .003)
			observe(step.slow, step.seconds)
			if err := p.adjust(); err != nil {
				t.Fatal(err)
			}
		}
		if got := float64(p.limiter.Limit()); got != step.want {
			t.Fatalf("%s: %.0f bytes a second, want %.0f", step.name, got, step.want)
		}
	}
}
