package keys

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

// Callable looks up the command that args name. An unknown name gets the same error as a command of a higher feature level, so that
// releases with different command tables produce the same result.
func Callable(level uint32, args [][]byte, write bool) (*kv.Command, error) {
	if len(args) == 0 {
		return nil, errs.Of(errs.BadRequest)
	}
	switch cmd := kv.Lookup(args[0]); {
	case cmd == nil || cmd.MinLevel() > level:
		return nil, errs.Of(errs.Unsupported)
	case !cmd.Accepts(len(args)) || write != cmd.Writes():
		return nil, errs.Of(errs.BadRequest)
	default:
		return cmd, nil
	}
}

// Call applies a Valkey data command. Errors of the command go into res; a returned error stops the engine.
func Call(sh *shard.Shard, c *proto.Call, res *proto.Result) error {
	return write(sh, c, res)
}

func (k Access) call(c *proto.Call, res *proto.Result) error {
	cmd, err := Callable(k.Level, c.Args, true)
	if err == nil && (cmd.Stores() || cmd.Name == "move") { // MOVE is checked against the write budget too, because it copies the key's rows
		err = k.admit()
	}
	if err != nil {
		return err
	}
	k.DB = int(c.DB)
	room := k.room()
	if room.NonEmpty {
		k.Room = int(max(room.Left, smallReply))
	}
	reply, err := k.Run(cmd, c.Args)
	if err != nil {
		return err
	}
	res.Stream = resultOf(&reply)
	if n := len(res.Stream.Value); n > smallReply {
		room.Charge(uint64(n), true)
	}
	return nil
}

// smallReply is the size up to which a reply does not count against its transaction's reply budget.
const smallReply = 32

// answerCall runs a command that only reads. out.Count and out.Next are its keyspace hits and misses.
func (k Access) answerCall(r query.Call) (out query.Reply, _ error) {
	args := make([][]byte, len(r.Args))
	for i, word := range r.Args {
		args[i] = []byte(word)
	}
	cmd, err := Callable(k.Level, args, false)
	if err != nil {
		return out, err
	}
	k.Hits, k.Misses = 0, 0
	reply, err := k.Run(cmd, args)
	if k.Level >= feature.Level5 { // a client session may record the answer
		out.Hits, out.Misses = k.Hits, k.Misses
	}
	if err != nil && errs.CodeOf(err) != errs.ReplyTooLarge {
		return out, err
	}
	if err != nil || reply.MaxSize() > k.Room {
		if k.Budget != nil {
			k.Budget.Exceeded = true
		}
		return out, errs.New(errs.ReplyTooLarge, "the reply would be larger than %d MiB: read less at a time", k.Room>>20)
	}
	out.Value = encodeReply(&reply)
	return out, nil
}

func encodeReply(v *kv.Value) []byte { return v.AppendTo(make([]byte, 0, v.MaxSize())) }

// resultOf encodes a write's reply. A status or a number shares the allocation of its result.
func resultOf(v *kv.Value) *proto.StreamResult {
	r := new(struct {
		proto.StreamResult
		short [16]byte
	})
	if v.MaxSize() <= len(r.short) {
		r.Value = v.AppendTo(r.short[:0])
	} else {
		r.Value = encodeReply(v)
	}
	return &r.StreamResult
}
