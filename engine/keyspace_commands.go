package engine

import (
	"tercet.dev/tercet/engine/internal/keys"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/feature"
)

// byLevel returns the applier of a key command. Below feature level 3 it calls old.
func byLevel[C proto.Command](old func(*shard.Shard, C, *proto.Result) error) applier {
	return decoded(func(sh *shard.Shard, c C, res *proto.Result) error {
		if sh.Level < feature.Level3 {
			return old(sh, c, res)
		}
		return proto.RefuseWith(res, keys.Writer(sh).Apply(c, res))
	})
}
