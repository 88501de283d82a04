package checkpoint

import (
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/budget"
)

// MakeRoom precedes a request that may be large. It flushes an earlier large write, for whose memory the request would otherwise be refused.
func MakeRoom(sh *shard.Shard) (err error) {
	if n := sh.Keyspace.Buffered.Load(); n > sh.Store.Config.BufferBytes && sh.Store.Tightest().Fit(budget.Write(n)) != nil {
		_, err = Write(sh)
	}
	return err
}
