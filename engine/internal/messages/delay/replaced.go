package delay

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// A replacement records which message replaced a debounced one, until that would have expired. Only timelines read it.
type replacement struct {
	old    MessageRef
	byPos  uint32
	expiry int64
}

func (r replacement) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(r.old.Pos))
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.byPos)), uint64(r.expiry))
}

// PutReplaced writes the current entry's replacements, in one row for each entry whose messages it has replaced.
func (dq *Set) PutReplaced(batch lsm.Batch) {
	slices.SortFunc(dq.newReplaced, func(a, b replacement) int { return a.old.compare(b.old) })
	for rest := dq.newReplaced; len(rest) > 0; {
		first := rest[0].old
		row := binary.AppendUvarint(append(dq.Store.RowBuf[:0], store.RowVersion), uint64(dq.Store.Stamp.Wall))
		for len(rest) > 0 && rest[0].old.Topic == first.Topic && rest[0].old.Index == first.Index {
			row, rest = rest[0].append(row), rest[1:]
		}
		dq.Store.Put(batch, row, store.RowReplaced, first.Topic, first.Index, dq.Store.Index)
		dq.Store.RowBuf = row
	}
	dq.newReplaced = dq.newReplaced[:0]
}

// scanReplaced visits the live replacements in a range of rows, with the index and the wall time of the entry that made each.
func (dq *Set) scanReplaced(from, to []byte, now int64, visit func(r replacement, by uint64, wall int64) error) (err error) {
	defer dq.Store.RecoverCorruption(&err)
	return dq.Store.ScanRange(from, to, func(key, row []byte) error {
		inc, _ := store.KeyPart(key, 0)
		index, _ := store.KeyPart(key, 1)
		by, _ := store.KeyPart(key, 2)
		t := dq.Topics.ByInc[inc]
		if t == nil || by > dq.Store.Index {
			return nil
		}
		in := store.ReadRow(store.RowReplaced, row)
		wall := int64(in.UpTo(1 << 61))
		for len(in.Rest) > 0 && !in.Failed {
			old := MessageRef{inc, index, uint32(in.UpTo(math.MaxUint32))}
			r := replacement{old: old, byPos: uint32(in.UpTo(math.MaxUint32)), expiry: int64(in.UpTo(math.MaxInt64))}
			if r.expiry <= now || t.PurgedDelayed(index, old.Pos) {
				continue
			}
			if err := visit(r, by, wall); err != nil {
				return err
			}
		}
		return in.Err()
	})
}

// ReplacedTimeline returns the timeline of a message that was replaced, or nil.
func (dq *Set) ReplacedTimeline(t *topic.Topic, id proto.MessageID, now int64) (timeline *proto.Timeline, err error) {
	if id.Kind != proto.KindDelayed || id.Shard != dq.Store.Config.Shard || id.Index > dq.Store.Index {
		return nil, nil
	}
	from, to := dq.Store.Key(store.RowReplaced, t.Inc, id.Index), dq.Store.Key(store.RowReplaced, t.Inc, id.Index+1)
	err = dq.scanReplaced(from, to, now, func(r replacement, by uint64, wall int64) error {
		if r.old.Pos == id.Pos {
			timeline = &proto.Timeline{Message: proto.Delivery{ID: id}, State: proto.StateReplaced, ReplacedAt: wall,
				ReplacedBy: proto.MessageID{Shard: id.Shard, Index: by, Pos: r.byPos, Kind: proto.KindDelayed}}
		}
		return nil
	})
	return timeline, err
}

// EachReplaced visits the canonical form of every live replacement, for FullHash.
func (dq *Set) EachReplaced(visit func(key, value []byte) error) error {
	from, to := dq.Store.Key(store.RowReplaced), dq.Store.KeyEnd(store.RowReplaced)
	return dq.scanReplaced(from, to, dq.Store.Stamp.Cluster, func(r replacement, by uint64, wall int64) error {
		return visit(dq.Store.Key(store.RowReplaced, r.old.Topic, r.old.Index, by), r.append(binary.AppendVarint(nil, wall)))
	})
}

// removeReplaced deletes the replacements of an entry's messages. It avoids range deletions, which slow Pebble down.
func (dq *Set) removeReplaced(batch lsm.Batch, rows *store.Cursor, x topic.DelayedEntry) {
	prefix := dq.Store.Key(store.RowReplaced, x.Topic, x.Index)
	for ok := rows.SeekGE(prefix); ok && bytes.HasPrefix(rows.Key(), prefix); ok = rows.Next() {
		_ = batch.Delete(rows.Key(), nil)
	}
}
