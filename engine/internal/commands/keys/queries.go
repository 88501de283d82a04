package keys

import (
	"cmp"
	"math"
	"sync"

	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// describe returns the KeyInfo for a key name that includes its database. Version is set only when reading the engine's live keyspace, not
// a snapshot or uncommitted writes.
func (k Access) describe(name string, s kv.Stat) proto.KeyInfo {
	info := proto.KeyInfo{Name: name, Type: proto.KeyTypes[s.Kind], TTL: -1}
	switch {
	case k.Sh == nil:
	case s.Kind == kv.KindStream:
		info.Version = k.Sh.Topics.ByName[name].WatchVersion()
	default:
		info.Version = k.Sh.Keyspace.WatchVersion(name, s)
	}
	if s.Expiry.At != 0 {
		info.TTL, info.ExpiresAt = s.Expiry.At-k.Now, s.Expiry.Wall
	}
	return info
}

// list adds a key of the selected database to out.
func (k Access) list(key []byte, stat kv.Stat, out *proto.StreamAnswer) {
	info := k.describe(kv.Qualify(k.DB, key), stat)
	info.Name = string(key)
	out.Keys = append(out.Keys, info)
}

// Answer runs a read-only query on Valkey keys, one for which KeyQuery is true.
func (k Access) Answer(q *proto.Query, out *proto.StreamAnswer) (err error) {
	s := cmp.Or(q.Stream, &proto.StreamQuery{})
	k.DB = int(q.DB)
	var stat kv.Stat
	switch q.Kind {
	case proto.QueryCall:
		return k.answerCall(s.Keys, out)
	case proto.QueryKeys:
		for i := 0; i < len(s.Keys) && err == nil; i++ {
			stat, err = k.Stat(store.KeyOf(s.Keys[i]))
			out.Keys = append(out.Keys, k.describe(s.Keys[i], stat))
		}
	case proto.QueryString:
		out.Value, err = k.String(store.KeyOf(q.Topic))
		if err == nil && k.Budget != nil && k.Budget.Memory != nil && len(out.Value) >= budget.Step {
			if err := k.Budget.Memory.Fit(int(budget.Reply(len(out.Value)))); err != nil {
				return err
			}
		}
		out.Value = codec.Clone(out.Value)
	case proto.QueryDBSize:
		out.Count, _, err = k.Count(k.DB)
	case proto.QueryScan:
		room := proto.ReplyBudget{Left: proto.AnswerBytes - 2*limits.KeyBytesMax}
		step := kv.ScanStep{Cursor: s.Cursor, Count: cmp.Or(s.Count, math.MaxUint64), Match: s.Match, Kind: s.Type}
		out.Next, out.Work, err = k.Scan(step, func(key []byte, stat kv.Stat) bool {
			k.list(key, stat, out)
			return room.Charge(uint64(len(key))+32, false)
		})
	default:
		k.Seed = s.Cursor
		var key []byte
		key, err = k.RandomKey()
		if key != nil {
			stat, err = k.Stat(kv.Key{DB: k.DB, Name: key})
			k.list(key, stat, out)
		}
	}
	return err
}

// lockedElementsMax sends the read of a large collection to a snapshot at once. Finding out by its work would
// hold the engine's lock for tens of milliseconds.
const lockedElementsMax = 1 << 16

// ErrLargeRead says that a read exceeds limits.StepWorkMax.
var ErrLargeRead = errs.New(errs.ReplyTooLarge, "the read is too large to be forwarded: send it to the leader")

// ReadSmall answers a key query under the engine's lock, or fails with ErrLargeRead if it needs too much work. lapsed is the latest expiry
// time among the expired keys that the query saw.
func ReadSmall(sh *shard.Shard, q *proto.Query, out *proto.StreamAnswer) (lapsed int64, err error) {
	if q.Stream != nil && len(q.Stream.Keys) > StepArgumentsMax {
		return 0, ErrLargeRead
	}
	if err := sh.Store.Err(); err != nil {
		return 0, err
	}
	defer sh.Store.RecoverPageFault(&err)
	v := views.Get().(*view)
	defer views.Put(v)
	k := sh.Keyspace.Fill(&v.keyspace, 0, max(q.Now, sh.Store.Stamp.Cluster))
	k.Budget, v.budget, v.skips = &v.budget, kv.Budget{Command: limits.StepWorkMax, Elements: lockedElementsMax, Skips: &v.skips}, kv.StepSkips
	err = (Access{k, sh}).Answer(q, out)
	if k.Budget.Exceeded {
		err = ErrLargeRead
	}
	return k.Lapsed, err
}

// ReadRun answers the reads of a run under the engine's lock, for up to limits.StepWorkMax in all. It
// stops before one that ReadSmall would fail or that meets an expired key, and returns how many it has
// answered.
func ReadRun(sh *shard.Shard, run *keyread.Run, now int64) (n int) {
	err := sh.Store.Err()
	if err != nil {
		return 0
	}
	defer sh.Store.RecoverPageFault(&err)
	v := views.Get().(*view)
	defer views.Put(v)
	k := sh.Keyspace.Fill(&v.keyspace, 0, max(now, sh.Store.Stamp.Cluster))
	k.Budget, v.budget, v.skips = &v.budget, kv.Budget{Elements: lockedElementsMax, Skips: &v.skips}, kv.StepSkips
	k.Arena, k.InChunks = replyArenas.Get().(*kv.Arena), true
	defer replyArenas.Put(k.Arena)
	defer k.Arena.Reset()
	for more := true; more && n < len(run.Commands); n++ {
		c := &run.Commands[n]
		if c.Row.MinLevel() > k.Level || len(c.Args) > StepArgumentsMax {
			break
		}
		k.DB, k.Seed, k.Hits, k.Misses = int(c.DB), k.Seed+seedStep, 0, 0
		v.budget.Command = limits.StepWorkMax - v.budget.Total
		reply, err := k.Run(c.Row, c.Args)
		if err != nil || v.budget.Exceeded || k.Lapsed != 0 || reply.MaxSize() > k.Room {
			break
		}
		run.Hits, run.Misses = run.Hits+k.Hits, run.Misses+k.Misses
		more = run.Reply(reply)
		k.Arena.Reset()
	}
	return n
}

var replyArenas = sync.Pool{New: func() any { return kv.NewReplyArena() }}

// seedStep, 2^64 divided by the golden ratio, gives the random reads of a run distant seeds.
const seedStep = 0x9e3779b97f4a7c15

// StepArgumentsMax is the maximum number of arguments of a command that runs under the engine's lock. It is needed because the work
// budget is not checked after a command's first write.
const StepArgumentsMax = 4096
