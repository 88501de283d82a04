package checkpoint

import (
	"context"
	"sync"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/internal/syncutil"
)

// keepAlive makes a snapshot's sender keep its files until stop is called, however long this node
// works between two requests. It falls silent while the disk hangs. stop may be called repeatedly.
func keepAlive(st *store.Store, sources integrity.Sources) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for sources.KeepAlive > 0 && syncutil.Sleep(ctx, sources.KeepAlive) {
			st.ProbeDisk()
			_, _ = sender(sources.Ask).ask(nil, 0, 0) // the transfer's next request reports a lasting failure
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
