package keys

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

// BlockingCall applies a blocking command such as BLPOP once. If it finds nothing to pop, it sets res.Parked, and the leader lets the
// client wait.
func BlockingCall(sh *shard.Shard, c *proto.BlockingCall, res *proto.Result) error {
	if err := Call(sh, &c.Call, res); err != nil || res.Code != errs.OK {
		return err
	}
	switch reply := (kv.Value{Type: kv.Type(res.Stream.Value[0])}); {
	case reply.IsNull():
		res.Stream, res.Parked = nil, true
	case reply.Type == kv.TypeError && sh.Store.Level >= feature.Level4:
		res.Parked = onlyWrongTypes(sh.Keyspace, c)
	}
	return nil
}

// onlyWrongTypes reports whether some key of a pop holds another type, and none has elements for it.
func onlyWrongTypes(ks *keyspace.State, c *proto.BlockingCall) (wrong bool) {
	args := kv.WithoutHold(c.Args)
	row := kv.Lookup(args[0])
	if row == nil || row.Awaits == kv.KindNone || !row.Accepts(len(args)) {
		return false
	}
	names, _ := row.Wait(args)
	for _, name := range names {
		kind := ks.Stat(kv.Qualify(int(c.DB), name), ks.Store.Stamp.Cluster).Kind
		if kind == row.Awaits {
			return false
		}
		wrong = wrong || kind != kv.KindNone
	}
	return wrong
}

// Poppable returns how many elements a list or sorted set has at cluster time now, or -1 if the key holds another type.
func Poppable(sh *shard.Shard, key proto.PopKey, now int64) (int, error) {
	length := "llen"
	if key.Sorted {
		length = "zcard"
	}
	db, name := kv.Split(key.Name)
	q := query.Call{DB: uint8(db), Args: []string{length, name}}.Pack()
	q.Now = now
	out, _, err := ReadSmall(sh, &q) // not through Engine.Query, which may wait for a transaction
	if errs.CodeOf(err) == errs.WrongType {
		return -1, nil
	}
	if err != nil {
		return 0, err
	}
	reply, err := kv.Decode(out.Value)
	if reply.Type == kv.TypeError {
		return -1, err
	}
	return int(reply.Int), err
}
