package checkpoint

import "tercet.dev/tercet/engine/internal/shard"

// MakeRoom precedes a request that may be large. It flushes an earlier large write, for whose memory the request would otherwise be refused.
func MakeRoom(sh *shard.Shard) (err error) {
	if n := sh.Keyspace.Buffered.Load(); n > sh.Store.Config.BufferBytes && sh.Store.Tightest().Fit(6*int(n)) != nil {
		_, err = Write(sh)
	}
	return err
}
