package engine

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/dedup"
	"tercet.dev/tercet/internal/codec"
)

// StateHash returns the applied index and a hash that must be equal on all replicas at that index. It covers the entries applied so
// far and the state in memory. It reads an evicted chunk only if a lease or message in it has expired since it was last folded.
func (e *Engine) StateHash() (index uint64, hash uint64) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	defer e.recoverPageFault(nil)
	return e.index, xxhash.Sum64(e.appendCanonical(nil))
}

// FullHash is StateHash plus the stored rows of all applied entries that still have a live message. It reads the whole store and
// blocks Apply, so it is meant for tests and diagnosis.
func (e *Engine) FullHash() (index uint64, hash uint64, err error) {
	e.cpMu.Lock() // keeps a checkpoint from writing idempotency keys meanwhile
	defer e.cpMu.Unlock()
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	e.mu.Lock()
	defer e.mu.Unlock()
	defer e.recoverPageFault(&err)
	if err := e.spillKeys(); err != nil {
		return e.index, 0, err
	}
	h := xxhash.New()
	_, _ = h.Write(e.appendCanonical(nil))
	add := func(b []byte) {
		_, _ = h.Write(binary.AppendUvarint(nil, uint64(len(b))))
		_, _ = h.Write(b)
	}
	err = e.logicalRows(func(key, value []byte) error {
		add(key)
		add(value)
		return nil
	})
	return e.index, h.Sum64(), err
}

// logicalRows visits the stored rows of all live blocks and their index rows, and checks that they are consistent.
func (e *Engine) logicalRows(visit func(key, value []byte) error) (err error) {
	defer e.damaged(&err)
	now := e.stamp.Cluster
	get := func(kind byte, parts ...uint64) ([]byte, []byte, error) {
		key := e.keys.key(kind, parts...)
		v, closer, err := e.db.Get(key)
		if err != nil {
			return nil, nil, fmt.Errorf("engine: row %x: %w", key, err)
		}
		v = append([]byte(nil), v...)
		return key, v, closer.Close()
	}
	for _, inc := range sortedKeys(e.byInc) {
		t := e.byInc[inc]
		it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(rowBlock, inc), UpperBound: e.keys.key(rowBlock, inc, t.next)})
		if err != nil {
			return err
		}
		for it.First(); it.Valid(); it.Next() {
			base, _ := keyPart(it.Key(), 1)
			v, err := it.ValueAndErr()
			if err != nil {
				_ = it.Close()
				return err
			}
			b, err := parseBlock(inc, base, v)
			if err != nil {
				_ = it.Close()
				return err
			}
			if b.lastExpiry <= now || b.end() <= t.first || t.allRemoved(b) {
				continue
			}
			err = visit(it.Key(), b.appendHeader(nil))
			if err == nil && b.refs == nil {
				var payload []byte
				if payload, err = e.logicalPayload(t, b); err == nil {
					err = visit(nil, payload)
				}
			}
			lead := [][]uint64{{rowByStream, inc, b.stream.Ms, b.stream.Seq, base}}
			if b.refs == nil {
				lead = append(lead, []uint64{rowByIndex, inc, b.index})
			}
			for _, r := range b.refs {
				if r.expiry() > now {
					lead = append(lead, []uint64{rowStaged, inc, r.index}, []uint64{rowPlace, inc, r.index, uint64(r.pos)})
				}
			}
			if b.lastExpiry != never {
				lead = append(lead, append([]uint64{rowExpiry}, expiryKey(expiryTick(b.lastExpiry), b.index, b.refs != nil)...))
			}
			for _, l := range lead {
				if err != nil {
					break
				}
				var key, row []byte
				if key, row, err = get(byte(l[0]), l[1:]...); err == nil && l[0] == rowExpiry {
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
			return fmt.Errorf("engine: reading topic %q: %w", t.name, err)
		}
	}
	if err := e.stagedRows(visit, now); err != nil {
		return err
	}
	if err := e.rows.Each(visit); err != nil {
		return err
	}
	return e.keyRows(visit, now)
}

// keyRows visits each live idempotency key as if it had its own row, because replicas merge keys into rows differently.
func (e *Engine) keyRows(visit func(key, value []byte) error, now int64) error {
	var row []dedup.Entry
	var at dedup.Bucket
	flush := func() error {
		slices.SortFunc(row, func(a, b dedup.Entry) int {
			return cmp.Or(cmp.Compare(a.Hash.Hi, b.Hash.Hi), cmp.Compare(a.Hash.Lo, b.Hash.Lo))
		})
		row = slices.Compact(row)
		for i, k := range row {
			if err := visit(e.keys.key(rowKey, at.Class, at.Epoch, k.Hash.Hi, k.Hash.Lo), dedup.AppendRow(nil, at, row, []uint32{uint32(i)})); err != nil {
				return err
			}
		}
		row = row[:0]
		return nil
	}
	err := storedKeys(e.scan, func(b dedup.Bucket, k *dedup.Entry) error {
		if len(row) > 0 && (b != at || k.Hash.Row() != row[0].Hash.Row()) {
			if err := flush(); err != nil {
				return err
			}
		}
		at = b
		if k.Ref.Index <= e.index && k.Ref.Expiry > now {
			row = append(row, *k)
		}
		return nil
	})
	return cmp.Or(err, flush())
}

// stagedRows visits the rows of delayed messages that have not matured. It shows them as the next checkpoint will leave them, because
// another replica may already have made that checkpoint.
func (e *Engine) stagedRows(visit func(key, value []byte) error, now int64) error {
	return e.scan(rowDue, func(key, v []byte) error {
		at := dueOf(key)
		t := e.byInc[at.topic]
		if t == nil || at.index > e.index || !e.matured.before(at) {
			return nil
		}
		runs, err := e.runsOf(rowDue, at.topic, at.index, v)
		if err != nil {
			return err
		}
		for _, r := range runs {
			if r.expiry() <= now || t.purgedDelayed(r.index, r.pos+r.count-1) {
				continue
			}
			if err := visit(key, appendRuns(nil, r.cluster, r.wall, runs)); err != nil {
				return err
			}
			for _, kind := range []byte{rowStaged, rowStagedIndex} {
				key := e.keys.key(kind, at.topic, at.index)
				v, closer, err := e.db.Get(key)
				if err != nil {
					return fmt.Errorf("engine: row %x: %w", key, err)
				}
				if kind == rowStagedIndex {
					runs, err = e.runsOf(kind, at.topic, at.index, v)
					v = appendRuns(nil, r.cluster, r.wall, runs)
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

// logicalPayload returns a block's payload without its dead records, which some replicas may already have dropped.
func (e *Engine) logicalPayload(t *topic, b *block) ([]byte, error) {
	alive, dead := t.aliveIn(b, e.stamp.Cluster, true)
	if alive == 0 {
		return nil, nil
	}
	payload, err := e.packs.Read(t.inc, b.base, b.at)
	if err != nil {
		return nil, err
	}
	return appendThinned(nil, payload, dead), nil
}

// listed checks that an expiry index row lists the block.
func listed(row []byte, b *block) error {
	blocks, err := parseExpiry(row)
	if err == nil && !slices.ContainsFunc(blocks, func(x expiring) bool { return x.topic == b.topic && x.base == b.base }) {
		err = fmt.Errorf("engine: the expiry index does not list the block at offset %d: %w", b.base, errMalformed)
	}
	return err
}

// appendCanonical appends the canonical encoding of the replicated in-memory state, omitting everything that has expired.
func (e *Engine) appendCanonical(b []byte) []byte {
	now := e.stamp.Cluster
	b = e.state.appendRest(b)
	for _, p := range e.parts() {
		b = p.appendHash(b)
	}
	b = e.appendStrings(b)
	var row []byte
	b = binary.AppendUvarint(b, uint64(len(e.byInc)))
	for _, inc := range sortedKeys(e.byInc) {
		t := e.byInc[inc]
		b = binary.AppendUvarint(b, inc)
		row = t.appendRow(row[:0])
		b = codec.AppendBytes(b, row)
		for _, key := range sortedKeys(t.marks) {
			b = binary.AppendUvarint(b, key+1)
			b = t.marks[key].appendRow(b)
		}
		b = append(b, 0)
		b = binary.AppendUvarint(b, uint64(len(t.byInc)))
		for _, ginc := range sortedKeys(t.byInc) {
			g := t.byInc[ginc]
			b = binary.AppendUvarint(b, ginc)
			row = g.appendRowWith(row[:0], g.lostAt(now))
			b = codec.AppendBytes(b, row)
			b = g.appendConsumers(b)
			b = g.appendChunks(b, now)
			b = append(b, 0)
		}
	}
	return b
}
