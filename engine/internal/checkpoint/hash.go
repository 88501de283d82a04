package checkpoint

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/dedup"
	"tercet.dev/tercet/engine/internal/delay"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/idempotency"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
)

// StateHash returns the applied index and the hash of the replicated state in memory, which is equal on all replicas at that index.
func StateHash(sh *shard.Shard) (index uint64, hash uint64) {
	sh.Mu.RLock()
	defer sh.Mu.RUnlock()
	defer sh.RecoverPageFault(nil)
	return sh.Index, xxhash.Sum64(appendCanonical(sh, nil))
}

// FullHash is StateHash plus the stored rows that still have a live message. It reads the whole store and blocks Apply.
func FullHash(sh *shard.Shard) (index uint64, hash uint64, err error) {
	sh.CheckpointMu.Lock() // keeps a checkpoint from writing idempotency keys while the rows are hashed
	defer sh.CheckpointMu.Unlock()
	sh.DBMu.RLock()
	defer sh.DBMu.RUnlock()
	sh.Mu.Lock()
	defer sh.Mu.Unlock()
	defer sh.RecoverPageFault(&err)
	if err := sh.Dedup.SpillKeys(); err != nil {
		return sh.Index, 0, err
	}
	h := xxhash.New()
	_, _ = h.Write(appendCanonical(sh, nil))
	add := func(b []byte) {
		_, _ = h.Write(binary.AppendUvarint(nil, uint64(len(b))))
		_, _ = h.Write(b)
	}
	err = logicalRows(sh, func(key, value []byte) error {
		add(key)
		add(value)
		return nil
	})
	return sh.Index, h.Sum64(), err
}

// logicalRows visits the stored rows of all live blocks and their index rows, and checks that they are consistent.
func logicalRows(sh *shard.Shard, visit func(key, value []byte) error) (err error) {
	defer sh.RecoverCorruption(&err)
	now := sh.Stamp.Cluster
	get := func(kind byte, parts ...uint64) ([]byte, []byte, error) {
		key := sh.Key(kind, parts...)
		v, closer, err := sh.DB.Get(key)
		if err != nil {
			return nil, nil, fmt.Errorf("engine: row %x: %w", key, err)
		}
		v = append([]byte(nil), v...)
		return key, v, closer.Close()
	}
	for _, inc := range order.SortedKeys(sh.Topics.ByInc) {
		t := sh.Topics.ByInc[inc]
		it, err := sh.DB.NewIter(&pebble.IterOptions{LowerBound: sh.Key(store.RowBlock, inc), UpperBound: sh.Key(store.RowBlock, inc, t.Next)})
		if err != nil {
			return err
		}
		for it.First(); it.Valid(); it.Next() {
			base, _ := store.KeyPart(it.Key(), 1)
			v, err := it.ValueAndErr()
			if err != nil {
				_ = it.Close()
				return err
			}
			b, err := block.Parse(inc, base, v)
			if err != nil {
				_ = it.Close()
				return err
			}
			if b.LastExpiry <= now || b.End() <= t.First || t.AllRemoved(b) {
				continue
			}
			err = visit(it.Key(), b.AppendHeader(nil))
			if err == nil && b.Refs == nil {
				var payload []byte
				if payload, err = logicalPayload(sh.Store, t, b); err == nil {
					err = visit(nil, payload)
				}
			}
			lead := [][]uint64{{store.RowByStream, inc, b.Stream.Ms, b.Stream.Seq, base}}
			if b.Refs == nil {
				lead = append(lead, []uint64{store.RowByIndex, inc, b.Index})
			}
			for _, r := range b.Refs {
				if r.Expiry() > now {
					lead = append(lead, []uint64{store.RowStaged, inc, r.Index}, []uint64{store.RowPlace, inc, r.Index, uint64(r.Pos)})
				}
			}
			if b.LastExpiry != order.Never {
				lead = append(lead, append([]uint64{store.RowExpiry}, topic.ExpiryKey(store.ExpiryTick(b.LastExpiry), b.Index, b.Refs != nil)...))
			}
			for _, l := range lead {
				if err != nil {
					break
				}
				var key, row []byte
				if key, row, err = get(byte(l[0]), l[1:]...); err == nil && l[0] == store.RowExpiry {
					err = listed(row, b)
				}
				if err == nil {
					err = visit(key, row)
				}
			}
			if err != nil {
				_ = it.Close()
				return err
			}
		}
		err = it.Error()
		if cerr := it.Close(); err == nil {
			err = cerr
		}
		if err != nil {
			return fmt.Errorf("engine: reading topic %q: %w", t.Name, err)
		}
	}
	if err := delayedRows(sh.Delays, visit, now); err != nil {
		return err
	}
	if err := sh.Keyspace.Rows.Each(visit); err != nil {
		return err
	}
	return keyRows(sh.Store, visit, now)
}

// keyRows visits each live idempotency key separately, for FullHash. The stored rows cannot be hashed directly, because replicas group the
// keys into rows differently.
func keyRows(st *store.Store, visit func(key, value []byte) error, now int64) error {
	var row []dedup.Entry
	var at dedup.Bucket
	flush := func() error {
		slices.SortFunc(row, func(a, b dedup.Entry) int {
			return cmp.Or(cmp.Compare(a.Hash.Hi, b.Hash.Hi), cmp.Compare(a.Hash.Lo, b.Hash.Lo))
		})
		row = slices.Compact(row)
		for i, k := range row {
			if err := visit(st.Key(store.RowKey, at.Class, at.Epoch, k.Hash.Hi, k.Hash.Lo), dedup.AppendRow(nil, at, row, []uint32{uint32(i)})); err != nil {
				return err
			}
		}
		row = row[:0]
		return nil
	}
	err := idempotency.StoredKeys(st.Scan, func(b dedup.Bucket, k *dedup.Entry) error {
		if len(row) > 0 && (b != at || k.Hash.Row() != row[0].Hash.Row()) {
			if err := flush(); err != nil {
				return err
			}
		}
		at = b
		if k.Ref.Index <= st.Index && k.Ref.Expiry > now {
			row = append(row, *k)
		}
		return nil
	})
	return cmp.Or(err, flush())
}

// delayedRows visits, for FullHash, the rows of delayed messages that are not deliverable yet. It omits the cancelled and rescheduled
// messages that the next checkpoint removes, because another replica may already have made that checkpoint.
func delayedRows(dq *delay.Set, visit func(key, value []byte) error, now int64) error {
	return dq.Scan(store.RowDue, func(key, v []byte) error {
		at := store.DueOf(key)
		t := dq.Topics.ByInc[at.Topic]
		if t == nil || at.Index > dq.Index || !dq.Matured.Before(at) {
			return nil
		}
		runs, err := dq.RunsOf(store.RowDue, at.Topic, at.Index, v)
		if err != nil {
			return err
		}
		for _, r := range runs {
			if r.Expiry() <= now || t.PurgedDelayed(r.Index, r.Pos+r.Count-1) {
				continue
			}
			if err := visit(key, block.AppendRuns(nil, r.Cluster, r.Wall, runs)); err != nil {
				return err
			}
			for _, kind := range []byte{store.RowStaged, store.RowStagedIndex} {
				key := dq.Key(kind, at.Topic, at.Index)
				v, closer, err := dq.DB.Get(key)
				if err != nil {
					return fmt.Errorf("engine: row %x: %w", key, err)
				}
				if kind == store.RowStagedIndex {
					runs, err = dq.RunsOf(kind, at.Topic, at.Index, v)
					v = block.AppendRuns(nil, r.Cluster, r.Wall, runs)
				}
				if err == nil {
					err = visit(key, v)
				}
				if cerr := closer.Close(); err == nil {
					err = cerr
				}
				if err != nil {
					return err
				}
			}
			break
		}
		return nil
	})
}

// logicalPayload returns a block's payload without the records of expired or removed messages, which some replicas may already have
// dropped.
func logicalPayload(st *store.Store, t *topic.Topic, b *block.Block) ([]byte, error) {
	alive, dead := t.AliveIn(b, st.Stamp.Cluster, true)
	if alive == 0 {
		return nil, nil
	}
	payload, err := st.Packs.Read(t.Inc, b.Base, b.At)
	if err != nil {
		return nil, err
	}
	return topic.AppendLiveRecords(nil, payload, dead), nil
}

// listed returns an error unless the given row of the expiry index lists block b.
func listed(row []byte, b *block.Block) error {
	blocks, err := topic.ParseExpiry(row)
	if err == nil && !slices.ContainsFunc(blocks, func(x topic.Expiring) bool { return x.Topic == b.Topic && x.Base == b.Base }) {
		err = fmt.Errorf("engine: the expiry index does not list the block at offset %d: %w", b.Base, proto.ErrMalformed)
	}
	return err
}

// appendCanonical appends the canonical encoding of the replicated in-memory state, omitting everything that has expired.
func appendCanonical(sh *shard.Shard, b []byte) []byte {
	now := sh.Stamp.Cluster
	b = sh.State.AppendReplicated(b)
	for _, p := range sh.Parts() {
		b = p.AppendHash(b)
	}
	b = sh.Keyspace.AppendStrings(b)
	b = binary.AppendUvarint(b, uint64(len(sh.Topics.ByInc)))
	for _, inc := range order.SortedKeys(sh.Topics.ByInc) {
		t := sh.Topics.ByInc[inc]
		b = group.Of(t).AppendHash(t.AppendHash(b), now)
	}
	return b
}
