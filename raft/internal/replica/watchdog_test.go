package replica

import (
	"testing"
	"time"

	"tercet.dev/tercet/raft/internal/tasks"
)

func TestWatchdog(t *testing.T) {
	var w watchdog
	var batcher tasks.Loop
	w.init(&batcher)
	expect := func(what string, s watchSample, d time.Duration, want *tasks.Loop) {
		t.Helper()
		for range d / watchEvery {
			w.observe(s)
		}
		if got := w.stuck.Load(); (got == nil) != (want == nil) || got != nil && got.loop != want {
			t.Fatalf("%s: %+v", what, got)
		}
	}
	leading, overtaken := watchSample{leading: true}, watchSample{leading: true, overtaken: true}
	expect("idle", leading, time.Hour, nil)
	for range 10 {
		batcher.Begin()
		expect("slow steps", leading, 3*time.Second, nil)
		batcher.End()
	}
	batcher.Begin()
	expect("a follower", watchSample{}, time.Hour, nil)
	expect("waiting for the disk", watchSample{leading: true, syncing: true}, time.Hour, nil)

	w.apply.Begin()
	expect("an entry that is slow everywhere", leading, time.Minute, nil)
	expect("and twice as slow here", overtaken, time.Minute, nil)
	expect("an entry that is stuck only here", overtaken, 9*time.Second, &w.apply)
	w.apply.End()

	expect("a slow disk", watchSample{leading: true, syncTime: time.Second}, 7*time.Second, nil)
	expect("no explanation", leading, time.Second, &batcher)
	expect("replaced", watchSample{}, time.Hour, &batcher)
	batcher.End()
	expect("recovered", leading, watchEvery, nil)

	storing := watchSample{leading: true, overtaken: true, storing: true}
	for _, loop := range []*tasks.Loop{&batcher, &w.apply} {
		loop.Begin()
		for range 10 {
			expect("between two writes of a slow store", overtaken, 3*time.Second, nil)
			expect("a write", storing, watchEvery, nil)
		}
		loop.End()
	}
	w.raft.Begin()
	expect("Raft's loop does not wait for the store", storing, 5*time.Second, &w.raft)
}
