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
	"tercet.dev/tercet/engine/proto/query"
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

// listed describes a key of the selected database.
func (k Access) listed(key []byte, stat kv.Stat) proto.KeyInfo {
	info := k.describe(kv.Qualify(k.DB, key), stat)
	info.Name = string(key)
	return info
}

// Answer runs a read-only query on Valkey keys, one for which KeyQuery is true.
func (k Access) Answer(q *proto.Query) (*proto.StreamAnswer, error) {
	k.DB = int(q.DB)
	switch q.Kind {
	case proto.QueryCall: // nearly all are, so it avoids the copies that query.Serve makes
		r, _ := query.Call{}.Unpack(*q)
		reply, err := k.answerCall(r)
		return r.PackAnswer(reply).Stream, err
	case proto.QueryKeys:
		return serve(q, k.answerKeys)
	case proto.QueryString:
		return serve(q, k.answerString)
	case proto.QueryDBSize:
		return serve(q, k.answerDBSize)
	case proto.QueryScan:
		return serve(q, k.answerScan)
	default:
		return serve(q, k.answerRandomKey)
	}
}

func serve[A any, R query.Served[R, A]](q *proto.Query, handle func(R) (A, error)) (*proto.StreamAnswer, error) {
	a, err := query.Serve(q, handle)
	return a.Stream, err
}

func (k Access) answerKeys(r query.Keys) (infos []proto.KeyInfo, _ error) {
	for _, name := range r.Keys {
		stat, err := k.Stat(store.KeyOf(name))
		if err != nil {
			return nil, err
		}
		infos = append(infos, k.describe(name, stat))
	}
	return infos, nil
}

func (k Access) answerString(r query.String) ([]byte, error) {
	value, err := k.String(store.KeyOf(r.Key))
	if err == nil && k.Budget != nil && k.Budget.Memory != nil && len(value) >= budget.Step {
		err = k.Budget.Memory.Fit(int(budget.Reply(len(value))))
	}
	if err != nil {
		return nil, err
	}
	return codec.Clone(value), nil
}

func (k Access) answerDBSize(r query.DBSize) (uint64, error) {
	n, _, err := k.Count(int(r.DB))
	return n, err
}

func (k Access) answerScan(r query.Scan) (p query.ScanPage, err error) {
	room := proto.ReplyBudget{Left: proto.AnswerBytes - 2*limits.KeyBytesMax}
	step := kv.ScanStep{Cursor: r.Cursor, Count: cmp.Or(r.Count, math.MaxUint64), Match: r.Match, Kind: r.Type}
	p.Next, p.Work, err = k.Scan(step, func(key []byte, stat kv.Stat) bool {
		p.Keys = append(p.Keys, k.listed(key, stat))
		return room.Charge(uint64(len(key))+32, false)
	})
	return p, err
}

func (k Access) answerRandomKey(r query.RandomKey) (*proto.KeyInfo, error) {
	k.Seed = r.Seed
	key, err := k.RandomKey()
	if key == nil {
		return nil, err
	}
	stat, err := k.Stat(kv.Key{DB: k.DB, Name: key})
	return new(k.listed(key, stat)), err
}

// lockedElementsMax sends the read of a large collection to a snapshot at once. Finding out by its work would
// hold the engine's lock for tens of milliseconds.
const lockedElementsMax = 1 << 16

// ErrLargeRead says that a read exceeds limits.StepWorkMax.
var ErrLargeRead = errs.New(errs.ReplyTooLarge, "the read is too large to be forwarded: send it to the leader")

// ReadSmall answers a key query under the engine's lock, or fails with ErrLargeRead if it needs too much work. lapsed is the latest expiry
// time among the expired keys that the query saw.
func ReadSmall(sh *shard.Shard, q *proto.Query) (out *proto.StreamAnswer, lapsed int64, err error) {
	if q.Stream != nil && len(q.Stream.Keys) > StepArgumentsMax {
		return nil, 0, ErrLargeRead
	}
	if err := sh.Store.Err(); err != nil {
		return nil, 0, err
	}
	defer sh.Store.RecoverPageFault(&err)
	v := views.Get().(*view)
	defer views.Put(v)
	k := sh.Keyspace.Fill(&v.keyspace, 0, max(q.Now, sh.Store.Stamp.Cluster))
	k.Budget, v.budget, v.skips = &v.budget, kv.Budget{Command: limits.StepWorkMax, Elements: lockedElementsMax, Skips: &v.skips}, kv.StepSkips
	out, err = Access{k, sh}.Answer(q)
	if k.Budget.Exceeded {
		err = ErrLargeRead
	}
	return out, k.Lapsed, err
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
