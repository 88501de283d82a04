package group

import (
	"encoding/binary"
	"fmt"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/rate"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
)

type rateLimits struct {
	limit  rate.Limit
	bucket rate.Bucket
	// keyRates limits each message key. Messages without a key have no bucket.
	keyRates rate.Keys
}

func keyRateOf(s *proto.GroupSettings) rate.Limit {
	return rate.NewLimit(s.Extra.Get("keyRate").N, s.Extra.Get("keyBurst").N)
}

func (g *Group) setRates() {
	g.limit = rate.NewLimit(g.Settings.Extra.Get("rate").N, g.Settings.Extra.Get("burst").N)
	if !g.limit.Enabled() {
		g.bucket = rate.Bucket{}
	}
	if l := keyRateOf(&g.Settings); l != g.keyRates.Limit() {
		g.tellIndex(g.reportBuckets)
		g.keyRates.SetLimit(l)
		g.sortKeyBuckets()
	}
}

// sortKeyBuckets continues a change of the key rate. Below feature level 8 it finishes it.
func (g *Group) sortKeyBuckets() {
	if g.keyRates.Unsorted() == 0 {
		return
	}
	n := g.keyRates.Len()
	if *g.level >= feature.Level8 {
		n = g.pager.gs.Store.ScanLimit()/32 + 1
	}
	g.keyRates.Sort(n)
	g.dirty = true
}

// reportedBucketsMax is the number of buckets up to which reportBuckets names their keys.
const reportedBucketsMax = 2048

// reportBuckets tells an index that the limit of all buckets changes.
func (g *Group) reportBuckets(x KeyIndex) {
	if g.keyRates.Len() > reportedBucketsMax {
		x.Reorder()
		return
	}
	for key := range g.keyRates.All() {
		x.KeyChanged(key)
	}
}

// Tokens returns the number of deliveries that the group's rate allows at now.
func (g *Group) Tokens(now int64) int { return g.limit.Available(g.bucket, now) }

// NextToken returns the time from which the group's rate allows a delivery, or 0 if the last delivery left a token.
func (g *Group) NextToken() int64 { return g.limit.NextAt(g.bucket) }

// KeyTokens is Tokens for the rate of a message key.
func (g *Group) KeyTokens(key uint64, now int64) int { return g.keyRates.Available(key, now) }

// NextKeyToken is NextToken for the rate of a message key.
func (g *Group) NextKeyToken(key uint64) int64 { return g.keyRates.NextAt(key) }

// TokenWait returns how long after now the group's rate allows its n-th further delivery.
func (g *Group) TokenWait(n uint64, now int64) int64 { return g.limit.Wait(g.bucket, n, now) }

// KeyTokenWait is TokenWait for the rate of a message key.
func (g *Group) KeyTokenWait(key, n uint64, now int64) int64 { return g.keyRates.Wait(key, n, now) }

// Rates describes the group's token buckets at now.
func (g *Group) Rates(now int64) seal.Rates {
	return seal.Rates{Idle: g.bucket.Idle(now), Tokens: int64(g.Tokens(now)), KeysFullIn: g.keyRates.FullIn(now)}
}

// HasKeyRate reports whether the group limits the rate of each message key.
func (g *Group) HasKeyRate() bool { return g.keyRates.Limit().Enabled() }

// TakeTokens counts n deliveries against the group's rate.
func (g *Group) TakeTokens(n int, now int64) {
	if n > 0 && g.limit.Enabled() {
		g.bucket, g.dirty = g.limit.Take(g.bucket, n, now), true
	}
}

// RefundToken undoes TakeTokens for one delivery.
func (g *Group) RefundToken() { g.bucket, g.dirty = g.limit.Refund(g.bucket), true }

// keyBucketBytes is the approximate size of a key's bucket in a checkpoint.
const keyBucketBytes = 48

// TakeKeyToken counts one delivery against the rate of a message key.
func (gs *Set) TakeKeyToken(g *Group, key uint64) {
	if key == 0 || !g.keyRates.Limit().Enabled() {
		return
	}
	g.keyRates.Take(key, gs.Store.Stamp.Cluster)
	gs.keyBucketChanged(g, key)
	gs.expireKeyBuckets(g, 2) // more than it adds, so that full buckets cannot accumulate
}

// keyBucketsPerEntry bounds the buckets that ExpireKeyBuckets drops.
const keyBucketsPerEntry = 256

// ExpireKeyBuckets drops full buckets of one group with a key rate, so that idle groups release them too. The entry's index selects the
// group, because all replicas must drop the same buckets.
func (gs *Set) ExpireKeyBuckets() {
	if n := uint64(len(gs.keyRated)); n > 0 {
		g := gs.keyRated[gs.Store.Index%n]
		g.sortKeyBuckets()
		gs.expireKeyBuckets(g, keyBucketsPerEntry)
	}
}

func (gs *Set) expireKeyBuckets(g *Group, most int) {
	for range most {
		key, ok := g.keyRates.Expire(gs.Store.Stamp.Cluster)
		if !ok {
			return
		}
		gs.keyBucketChanged(g, key)
	}
}

func (gs *Set) keyBucketChanged(g *Group, key uint64) {
	g.dirty = true
	if g.keyIndex != nil {
		g.keyIndex.KeyChanged(key)
	}
	gs.Store.DirtyBytes.Add(keyBucketBytes)
}

// listKeyRated adds a group to Set.keyRated, or removes it.
func (gs *Set) listKeyRated(g *Group, listed bool) { setListed(&gs.keyRated, g, listed) }

// appendRates appends the rate limits' part of the group's row, which is empty without a limit.
func (g *Group) appendRates(b []byte) []byte {
	if g.limit.Enabled() {
		b = g.bucket.Append(b)
	}
	if g.keyRates.Limit().Enabled() {
		b = binary.LittleEndian.AppendUint64(b, g.keyRates.Sum())
	}
	return b
}

// parseRates decodes what appendRates wrote. The group's settings must be set.
func (g *Group) parseRates(r *proto.Reader) {
	g.setRates()
	if g.limit.Enabled() {
		g.bucket = rate.ReadBucket(&r.Reader)
	}
	if g.keyRates.Limit().Enabled() {
		r.Uint64() // loading the buckets recomputes their checksum
	}
}

func (gs *Set) encodeKeyBuckets(batch lsm.Batch, g *Group) {
	g.keyRates.Save(func() {
		_ = batch.DeleteRange(gs.Store.Key(store.RowBucket, g.Topic.Inc, g.Inc), gs.Store.Key(store.RowBucket, g.Topic.Inc, g.Inc+1), nil)
	}, func(key uint64, b rate.Bucket) {
		if b == (rate.Bucket{}) {
			_ = batch.Delete(gs.Store.Key(store.RowBucket, g.Topic.Inc, g.Inc, key), nil)
			return
		}
		gs.Store.Put(batch, b.Append(append(gs.Store.RowBuf[:0], store.RowVersion)), store.RowBucket, g.Topic.Inc, g.Inc, key)
	})
}

func (gs *Set) loadKeyBucket(rowKey, row []byte) error {
	topic, _ := store.KeyPart(rowKey, 0)
	group, _ := store.KeyPart(rowKey, 1)
	key, ok := store.KeyPart(rowKey, 2)
	var g *Group
	if t := gs.Topics.ByInc[topic]; ok && t != nil {
		g = Of(t).ByInc[group]
	}
	if g == nil || !g.keyRates.Limit().Enabled() {
		return fmt.Errorf("token bucket of group %d, which has no key rate: %w", group, proto.ErrMalformed)
	}
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return store.RowError(store.RowBucket, v)
	}
	g.keyRates.Load(key, rate.ReadBucket(&r.Reader))
	return r.Err()
}
