package apply

import (
	"math"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// At feature level 3, a script is replicated as the versions of the keys that it read and the
// commands that it wrote. This file applies that format.

// KeyVersion returns a number that changes whenever a key does, and 0 for a missing key. Unlike WATCH, a script does not care
// whether a missing key has existed in between.
func KeyVersion(ts *topic.Set, k *kv.Keyspace, key kv.Key) (version uint64, expiresAt int64) {
	stat, err := k.Stat(key)
	store.MustRead(err)
	switch stat.Kind {
	case kv.KindNone:
		return 0, 0
	case kv.KindStream:
		stat.Version = ts.ByName[kv.Qualify(key.DB, key.Name)].Version()
	}
	return stat.Version + 1, stat.Expiry.At
}

// upToDate reports whether all keys that a ScriptEffects command's scripts read are unchanged, so that its writes may be applied.
func upToDate(sh *shard.Shard, k *kv.Keyspace, c *proto.ScriptEffects) bool {
	if c.Position != sh.EffectsApplied || c.Listed && c.Rows != sh.RowsBefore || c.Streams > 0 && len(sh.Topics.ByName)+int(c.Streams) > limits.TopicsMax {
		return false
	}
	for _, read := range c.Reads {
		version, expiresAt := KeyVersion(sh.Topics, k, store.KeyOf(read.Key))
		if version != read.Version || expiresAt != 0 && expiresAt <= sh.Store.KeyTime(sh.Store.Stamp.Cluster) {
			return false
		}
	}
	return true
}

func applyScriptEffects(sh *shard.Shard, r proto.Reader, end uint32, res *proto.Result) error {
	c := proto.DecodeScriptEffects(&r).(*proto.ScriptEffects)
	if r.Err() != nil || sh.Store.Level < feature.Level3 {
		res.Code = errs.BadRequest
		return nil
	}
	k := sh.Keyspace.At(0, c.At.Cluster)
	k.Wall, k.Room = sh.Store.KeyWall(c.At), math.MaxInt
	if !upToDate(sh, k, c) {
		res.Code, res.Parked = errs.KeyChanged, true
		return nil
	}
	sh.EffectsApplied++
	end -= uint32(codec.UvarintLen(uint64(len(c.Reply))) + len(c.Reply))
	for writes := proto.NewReader(c.Writes); len(writes.Rest) > 0; {
		cmd := writes.Bytes()
		var err error
		if proto.Kind(cmd[0]) == proto.CmdCall {
			err = applyCallOn(sh.Store, k, cmd)
		} else {
			err = Command(sh, cmd, end-uint32(len(writes.Rest)+len(cmd)), new(proto.Result))
		}
		if err != nil {
			return err
		}
	}
	res.Stream = &proto.StreamResult{Value: append([]byte{}, c.Reply...)}
	return nil
}

// applyCallOn applies an encoded Call to a keyspace, and discards its reply.
func applyCallOn(st *store.Store, k *kv.Keyspace, encoded []byte) error {
	decoded, err := proto.DecodeCommand(encoded)
	if err == nil {
		c := decoded.(*proto.Call)
		var cmd *kv.Command
		if cmd, err = keys.Callable(st.Level, c.Args, true); err == nil {
			k.DB = int(c.DB)
			if _, err = k.Run(cmd, c.Args); errs.CodeOf(err) == errs.Internal {
				return err
			}
		}
	}
	return nil
}
