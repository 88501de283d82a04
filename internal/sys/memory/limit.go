package memory

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// Limit keeps the Go runtime's memory near target, and never lets its soft limit exceed ceiling. The garbage collector normally lets
// the heap grow to twice what is live, which a large request would take far beyond target. A fixed limit would make it run without pause
// once more than that is live, so the limit is set again after each collection.
func Limit(target int64, ceiling func() int64) {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	debug.SetMemoryLimit(softLimit(int64(live[0].Value.Uint64()), target, ceiling()))
	runtime.AddCleanup(new(*byte), func(struct{}) { Limit(target, ceiling) }, struct{}{})
}

// runtimeBytes is about what the runtime needs beside the heap.
const runtimeBytes = 64 << 20

// softLimit leaves room for garbage of at least a quarter of the live heap.
func softLimit(live, target, ceiling int64) int64 {
	return min(max(target, live+live/4+runtimeBytes), ceiling)
}
