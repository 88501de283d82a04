package target

import (
	"context"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

// evictionEvery is how often the counters are read. A primary's are gone once it has been killed.
const evictionEvery = 500 * time.Millisecond

// WatchEvictions reads the servers' counters until stop is called, which reports whether one of them has meanwhile evicted
// keys that have no expiry, as the benchmark's have none.
func (v *Valkey) WatchEvictions(ctx context.Context) (stop func() (evicted bool)) {
	var (
		mu      sync.Mutex
		before  = map[string]int64{} // by run ID; a process that starts later begins at 0
		evicted bool
	)
	read := func(ctx context.Context, addr string, first bool) {
		i, err := v.readInfo(ctx, addr)
		if policy := i["maxmemory_policy"]; err != nil || policy == "noeviction" || strings.HasPrefix(policy, "volatile-") {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		if first {
			before[i["run_id"]] = i.number("evicted_keys")
		}
		evicted = evicted || i.number("evicted_keys") > before[i["run_id"]]
	}
	watching, cancel := context.WithCancel(ctx)
	var readers sync.WaitGroup
	for _, addr := range v.addrs {
		read(ctx, addr, true)
		readers.Go(func() {
			for syncutil.Sleep(watching, evictionEvery) {
				read(watching, addr, false)
			}
			read(ctx, addr, false)
		})
	}
	return func() bool {
		cancel()
		readers.Wait()
		return evicted
	}
}
