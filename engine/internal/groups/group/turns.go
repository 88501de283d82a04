package group

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/spill"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Turn records the cluster time and epoch of a key's last delivery in a fair group. The key's next message ranks after everything that
// was deliverable at that time. This gives round-robin delivery, with the first round in log order.
type Turn struct {
	At    int64
	Epoch uint64
}

func (t Turn) appendRow(b []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(append(b, store.RowVersion), uint64(t.At)), t.Epoch)
}

func (t Turn) hash(key uint64) uint64 {
	var buf [32]byte
	return xxhash.Sum64(t.appendRow(binary.LittleEndian.AppendUint64(buf[:0], key)))
}

// turns holds a fair group's round-robin positions by message key, and is replicated. A key has a position only if more of its messages
// were waiting at its last delivery.
type turns struct {
	of spill.Tree[uint64, Turn]
	// sum is a checksum of all round-robin positions. It is stored in the group's row, so that the state hash covers them.
	sum uint64
	// unsaved holds the message keys whose rows are out of date. cleared is set if all the stored rows must be deleted.
	unsaved spill.Set[uint64]
	cleared bool
}

// AfterTurn returns rank r, moved back if necessary so that the message comes after everything that was deliverable at its key's last delivery.
func (g *Group) AfterTurn(key uint64, r Rank) Rank {
	if t, ok := g.Turns.of.Get(key); ok && t.At >= r.At {
		r.At, r.Turn = t.At, t.Epoch
	}
	return r
}

// set replaces the round-robin position of a message key, and reports whether it has changed. The zero turn deletes it.
func (s *turns) set(key uint64, t Turn) bool {
	old, had := s.of.Get(key)
	if had {
		s.sum -= old.hash(key)
	}
	if t == (Turn{}) {
		s.of.Delete(key)
	} else {
		s.of.Put(key, t)
		s.sum += t.hash(key)
	}
	return t != old
}

func (s *turns) clear() {
	s.sum, s.cleared = 0, s.cleared || s.of.Len()+s.unsaved.Len() > 0
	s.of.Clear()
	s.unsaved.Clear()
}

// encodeTurns puts the changed round-robin positions of a fair group's keys into a checkpoint.
func (gs *Set) encodeTurns(batch lsm.Batch, g *Group) {
	s := &g.Turns
	if s.cleared {
		_ = batch.DeleteRange(gs.Store.Key(store.RowTurn, g.Topic.Inc, g.Inc), gs.Store.Key(store.RowTurn, g.Topic.Inc, g.Inc+1), nil)
	}
	for key := range s.unsaved.From(0) {
		if t, ok := s.of.Get(key); ok {
			gs.Store.Put(batch, t.appendRow(gs.Store.RowBuf[:0]), store.RowTurn, g.Topic.Inc, g.Inc, key)
		} else {
			_ = batch.Delete(gs.Store.Key(store.RowTurn, g.Topic.Inc, g.Inc, key), nil)
		}
	}
	s.unsaved.Clear()
	s.cleared = false
}

// LoadTurns reads the round-robin positions of the message keys in fair groups.
func (gs *Set) LoadTurns() error {
	return gs.Store.Scan(store.RowTurn, func(rowKey, row []byte) error {
		topic, _ := store.KeyPart(rowKey, 0)
		group, _ := store.KeyPart(rowKey, 1)
		key, ok := store.KeyPart(rowKey, 2)
		t := gs.Topics.ByInc[topic]
		if !ok || t == nil || Of(t).ByInc[group] == nil {
			return fmt.Errorf("turn of unknown group %d: %w", group, proto.ErrMalformed)
		}
		r := proto.NewReader(row)
		if v := r.Byte(); v != store.RowVersion {
			return store.RowError(store.RowTurn, v)
		}
		Of(t).ByInc[group].Turns.set(key, Turn{int64(r.UpTo(1 << 61)), r.Uvarint()})
		return r.Err()
	})
}

// turnBytes is the approximate size of a round-robin position in a checkpoint.
const turnBytes = 48

// spareTurns is the slack in the limit on a fair group's stored round-robin positions: there may be
// twice as many positions as messages, plus spareTurns.
const spareTurns = 1024

// TakeTurn moves a message key to the back of the round-robin order after a delivery, or forgets
// its position if it has no more messages.
//
// A key whose remaining messages expire leaves an unused position. If there are too many, TakeTurn
// clears them all and reports a new round, which changes the rank of every key.
func (gs *Set) TakeTurn(g *Group, key uint64, more bool) (newRound bool) {
	var t Turn
	if more {
		t = Turn{At: gs.Store.Stamp.Cluster, Epoch: g.epoch}
	}
	if g.Turns.set(key, t) {
		n := g.Turns.unsaved.Len()
		g.Turns.unsaved.Add(key)
		gs.Store.DirtyBytes.Add(int64(g.Turns.unsaved.Len()-n) * turnBytes)
	}
	n := g.Turns.of.Len() - spareTurns
	if n <= 0 || n <= 2*min(int(g.Topic.Next()-g.NearestCursor())+g.tracked, gs.Store.Config.LookAhead) {
		return false
	}
	g.Turns.clear()
	return true
}
