package checkpoint

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/dedup"
	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/messages/idempotency"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// StateHash returns the applied index and the hash of the replicated state in memory, which is equal on all replicas at that index.
func StateHash(sh *shard.Shard) (index uint64, hash uint64) {
	sh.Groups.Large.FoldOverdue(&sh.Store.Mu, "")
	sh.Store.Mu.RLock()
	defer sh.Store.Mu.RUnlock()
	defer sh.Store.RecoverPageFault(nil)
	return sh.Store.Index, hashCanonical(sh).Sum64()
}

// FullHash is StateHash plus the stored rows that still have a live message. It reads the whole store and blocks Apply.
func FullHash(sh *shard.Shard) (index uint64, hash uint64, err error) {
	sh.Store.CheckpointMu.Lock() // keeps a checkpoint from writing idempotency keys while the rows are hashed
	defer sh.Store.CheckpointMu.Unlock()
	sh.Store.DBMu.RLock()
	defer sh.Store.DBMu.RUnlock()
	sh.Store.Mu.Lock()
	defer sh.Store.Mu.Unlock()
	defer sh.Store.RecoverPageFault(&err)
	if err := sh.Dedup.SpillKeys(); err != nil {
		return sh.Store.Index, 0, err
	}
	h := hashCanonical(sh)
	add := func(b []byte) {
		_, _ = h.Write(binary.AppendUvarint(nil, uint64(len(b))))
		_, _ = h.Write(b)
	}
	err = logicalRows(sh, func(key, value []byte) error {
		add(key)
		add(value)
		return nil
	})
	return sh.Store.Index, h.Sum64(), err
}

// logicalRows visits the stored rows of all live blocks and their index rows, and checks that they are consistent.
func logicalRows(sh *shard.Shard, visit func(key, value []byte) error) (err error) {
	defer sh.Store.RecoverCorruption(&err)
	now := sh.Store.Stamp.Cluster
	for _, inc := range order.SortedKeys(sh.Topics.ByInc) {
		t := sh.Topics.ByInc[inc]
		if err := sh.Topics.EachHeader(inc, 0, t.Next(), func(b *block.Block) error { return blockRows(sh.Store, t, b, visit) }); err != nil {
			return err
		}
	}
	if err := delayedRows(sh.Delays, visit, now); err != nil {
		return err
	}
	if err := sh.Delays.EachReplaced(visit); err != nil {
		return err
	}
	if err := sh.Keyspace.Rows.Each(visit); err != nil {
		return err
	}
	return keyRows(sh.Store, visit, now)
}

// blockRows visits the header, payload and index rows of a block, unless it has no live message.
func blockRows(st *store.Store, t *topic.Topic, b *block.Block, visit func(key, value []byte) error) error {
	now := st.Stamp.Cluster
	if b.LastExpiry <= now || b.End() <= t.First() || t.AllRemoved(b) {
		return nil
	}
	err := visit(st.Key(store.RowBlock, t.Inc, b.Base), b.AppendHeader(nil))
	var keys [][]byte
	if topic.Indexed(b, st.Level) {
		keys = append(keys, st.Key(store.RowByStream, t.Inc, b.Stream.Ms, b.Stream.Seq, b.Base))
	}
	if err == nil && b.Refs == nil {
		var payload []byte
		if payload, err = logicalPayload(st, t, b); err == nil {
			err = visit(nil, payload)
		}
		if st.Level < feature.Level5 { // the parts of a split block share this row, and any may delete it
			keys = append(keys, st.Key(store.RowByIndex, t.Inc, b.Index))
		}
	}
	for _, r := range b.Refs {
		if r.Expiry() > now {
			keys = append(keys, st.Key(store.RowStaged, t.Inc, r.Index), st.Key(store.RowDelayedOffsets, t.Inc, r.Index, uint64(r.Pos)))
		}
	}
	for i := 0; i < len(keys) && err == nil; i++ {
		err = requireRow(st, keys[i], visit)
	}
	if err != nil || b.LastExpiry == order.Never {
		return err
	}
	expiry := st.Key(store.RowExpiry, topic.ExpiryKey(store.ExpiryTick(b.LastExpiry), b.Index, b.Refs != nil)...)
	return requireRow(st, expiry, func(key, row []byte) error { return cmp.Or(listed(row, b), visit(key, row)) })
}

func requireRow(st *store.Store, key []byte, visit func(key, value []byte) error) error {
	found, err := st.Get(key, func(row []byte) error { return visit(key, row) })
	if !found && err == nil {
		err = fmt.Errorf("engine: row %x: %w", key, pebble.ErrNotFound)
	}
	return err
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
			k.Ref.StreamID = [2]uint64{} // not all builds of level 5 store it
			row = append(row, *k)
		}
		return nil
	})
	return cmp.Or(err, flush())
}

// delayedRows visits, for FullHash, the rows of delayed messages that are not deliverable yet. It omits the cancelled and rescheduled
// messages that the next checkpoint removes, because another replica may already have made that checkpoint.
func delayedRows(dq *delay.Set, visit func(key, value []byte) error, now int64) error {
	return dq.Store.Scan(store.RowDue, func(key, v []byte) error {
		at := store.DueOf(key)
		t := dq.Topics.ByInc[at.Topic]
		if t == nil || at.Index > dq.Store.Index || !dq.Store.Matured.Before(at) {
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
			if err := requireRow(dq.Store, dq.Store.Key(store.RowStaged, at.Topic, at.Index), visit); err != nil {
				return err
			}
			return requireRow(dq.Store, dq.Store.Key(store.RowStagedIndex, at.Topic, at.Index), func(key, row []byte) error {
				runs, err := dq.RunsOf(store.RowStagedIndex, at.Topic, at.Index, row)
				return cmp.Or(err, visit(key, block.AppendRuns(nil, r.Cluster, r.Wall, runs)))
			})
		}
		return nil
	})
}

// logicalPayload returns a block's payload without the records of expired or removed messages, which some replicas may already have
// dropped.
func logicalPayload(st *store.Store, t *topic.Topic, b *block.Block) ([]byte, error) {
	alive, dead := t.AliveIn(b, st.Stamp.Cluster)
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

// hashCanonical hashes the canonical encoding of the replicated in-memory state, omitting everything that has expired. It does so in
// pieces, because the encoding can be as large as the state.
func hashCanonical(sh *shard.Shard) *xxhash.Digest {
	h := xxhash.New()
	drain := func(b []byte) []byte {
		_, _ = h.Write(b)
		return b[:0]
	}
	now := sh.Store.Stamp.Cluster
	b := sh.Store.State.AppendReplicated(nil)
	for _, p := range sh.Parts() {
		if p == sh.Documents {
			b = sh.Documents.DrainHash(b, drain)
		} else {
			b = p.AppendHash(b)
		}
	}
	b = sh.Keyspace.AppendStrings(b)
	b = binary.AppendUvarint(b, uint64(len(sh.Topics.ByInc)))
	for _, inc := range order.SortedKeys(sh.Topics.ByInc) {
		t := sh.Topics.ByInc[inc]
		b = group.Of(t).AppendHash(drain(t.AppendHash(b)), now, drain)
	}
	drain(b)
	return h
}
