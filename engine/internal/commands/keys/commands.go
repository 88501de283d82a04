package keys

import (
	"sync"

	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Access runs Valkey key commands and queries, from feature level 3 on. It works on the engine's live keyspace, on a read-only snapshot, or
// on a private layer of uncommitted writes.
type Access struct {
	*kv.Keyspace
	// Sh is the shard if the commands run on its live keyspace, and otherwise nil. If it is set, the caller holds the shard's lock.
	Sh *shard.Shard
}

// view is the memory that a command or query on the live keyspace needs while it runs.
type view struct {
	keyspace kv.Keyspace
	budget   kv.Budget
	skips    kv.Skips
}

var views = sync.Pool{New: func() any { return new(view) }}

// write applies a client's command of the current log entry. A returned error stops the engine.
func write(sh *shard.Shard, c proto.Command, res *proto.Result) error {
	v := views.Get().(*view)
	defer views.Put(v)
	k := sh.Keyspace.Fill(&v.keyspace, 0, sh.Store.Stamp.Cluster)
	k.Budget, k.Events, k.EventSink = sh.Keyspace.Meter, sh.Keyspace.Events(), sh.Keyspace
	if sh.Store.Session == 0 && c.Kind() == proto.CmdKeyDelete {
		k.Events = 0 // the leader deletes the topic of an abandoned HTTP upload
	}
	return proto.RefuseWith(res, Access{k, sh}.Apply(c, res))
}

// Apply runs a key command. A rejection is returned as an error, not put in res.
func (k Access) Apply(c proto.Command, res *proto.Result) error {
	if k.Seals != nil {
		for _, name := range keysOf(c) {
			if err := k.CheckSeal(store.KeyOf(name)); err != nil {
				return err
			}
		}
	}
	switch c := c.(type) {
	case *proto.Call:
		return k.call(c, res)
	case *proto.BlockingCall:
		return k.call(&c.Call, res)
	case *proto.KeyDelete:
		return k.deleteKeys(c, res)
	case *proto.KeyRename:
		return k.renameKey(c, res)
	case *proto.KeyCopy:
		return k.copyKey(c, res)
	case *proto.KeyExpire:
		return k.expireKey(c, res)
	case *proto.StringSet:
		return k.setString(c, res)
	case *proto.StringGetDel:
		return k.getDelString(c, res)
	case *proto.Flush:
		return k.Flush()
	}
	return errs.Of(errs.BadRequest)
}

// Admit rejects a command that may write much more than its own size, once the log entry or transaction has used up its write budget. That
// bounds the write buffer, which only a checkpoint between entries can empty.
func Admit(ks *keyspace.State) error {
	if ks.Rows.EntryBytes()-ks.RowBytesExempt > ks.Store.Config.EntryRowBytes {
		return errs.Of(errs.Overloaded)
	}
	return nil
}

func (k Access) admit() error {
	if k.Sh == nil {
		return nil
	}
	return Admit(k.Sh.Keyspace)
}

// room returns the size budget for a command's reply.
func (k Access) room() *proto.ReplyBudget {
	if k.Sh == nil {
		return &proto.ReplyBudget{}
	}
	room, _ := k.Sh.Store.ReplyBudget()
	return room
}

// RunOp applies a key command or answers a key query of an Exec. An error is fatal.
func (k Access) RunOp(op proto.ExecOp) (r proto.ExecResult, err error) {
	if op.Query == nil {
		err = k.Apply(op.Command, &r.Result)
	} else {
		var out *proto.StreamAnswer
		if out, err = k.Answer(op.Query); err == nil {
			r.Answer = &proto.Answer{Stream: out}
		}
	}
	return r, proto.RefuseWith(&r.Result, err)
}
