package memory

import (
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

func TestLimitFollowsTheLiveHeap(t *testing.T) {
	const target, ceiling = 128 << 20, 512 << 20
	await := func(what string, low, high int64) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; runtime.GC() {
			limit := debug.SetMemoryLimit(-1)
			if limit >= low && limit <= high {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s: the limit is %d MiB", what, limit>>20)
			}
		}
	}
	Limit(target, func() int64 { return ceiling })
	await("with a small heap", target, target)
	large := make([]byte, 200<<20)
	await("with 200 MiB live", 300<<20, 400<<20)
	larger := make([]byte, 200<<20)
	await("with 400 MiB live", ceiling, ceiling)
	runtime.KeepAlive(large)
	runtime.KeepAlive(larger)
	await("afterwards", target, target)
}
