package keys

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// A format implements the commands and queries for one way to store keys.
type format interface {
	apply(sh *shard.Shard, c proto.Command, res *proto.Result) error
	answer(sh *shard.Shard, q *proto.Query, now int64) (*proto.StreamAnswer, error)
	stats(ks *keyspace.State) proto.Keyspace
}

func formatOf(sh *shard.Shard) format {
	if sh.Store.Level < feature.Level3 {
		return level2{}
	}
	return rows{}
}

// Apply applies a key command that exists at every feature level. A returned error stops the
// engine.
func Apply[C proto.Command](sh *shard.Shard, c C, res *proto.Result) error {
	return formatOf(sh).apply(sh, c, res)
}

// Answer answers a key query as of cluster time now.
func Answer(sh *shard.Shard, q *proto.Query, now int64) (*proto.StreamAnswer, error) {
	return formatOf(sh).answer(sh, q, now)
}

// Stats returns the number of keys and their expiry statistics as of the last applied entry.
func Stats(sh *shard.Shard) proto.Keyspace {
	defer sh.Store.RecoverPageFault(nil)
	return formatOf(sh).stats(sh.Keyspace)
}

// rows is the current format: the rows of engine/kv.
type rows struct{}

func (rows) apply(sh *shard.Shard, c proto.Command, res *proto.Result) error {
	return write(sh, c, res)
}

func (rows) answer(sh *shard.Shard, q *proto.Query, now int64) (*proto.StreamAnswer, error) {
	k := sh.Keyspace.At(0, now)
	k.Budget = sh.Keyspace.Meter
	return Access{k, sh}.Answer(q)
}

// SampleSize is the number of keys sampled for the average TTL. It is small because sampling blocks
// Apply, and some clients send INFO on each connection.
const SampleSize = 32

func (rows) stats(ks *keyspace.State) proto.Keyspace {
	out := proto.Keyspace{Expired: ks.Expired}
	if ks.Store.Err() != nil {
		return out
	}
	k := ks.At(0, ks.Store.Stamp.Cluster)
	sampled, left := 0, 0.0
	for db := range out.DBs {
		keys, expiring, err := k.Count(db)
		store.MustRead(err)
		out.DBs[db] = proto.DatabaseSize{Keys: int(keys), Expiring: int(expiring)}
		out.Keys, out.Expiring = out.Keys+int(keys), out.Expiring+int(expiring)
		if expiring == 0 || sampled >= SampleSize {
			continue
		}
		k.DB, k.Budget = db, &kv.Budget{Command: limits.CommandWorkMax, Skips: new(kv.StepSkips)}
		_, _, err = k.Scan(kv.ScanStep{Count: SampleSize}, func(_ []byte, s kv.Stat) bool {
			if s.Expiry.At != 0 {
				sampled, left = sampled+1, left+float64(s.Expiry.At-k.Now)
			}
			return true
		})
		if !k.Budget.Exceeded {
			store.MustRead(err)
		}
	}
	out.TTL = averageTTL(left, sampled)
	return out
}

func averageTTL(sum float64, keys int) time.Duration {
	return time.Duration(min(sum/float64(max(keys, 1)), float64(math.MaxInt64/time.Millisecond/2))) * time.Millisecond
}
