package group

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/spill"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// A Turn is the cluster time and epoch of a key's last delivery in a fair group. The key's next message ranks after
// everything that was deliverable at that time. This gives round-robin delivery, with the first round in log order.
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

// turns holds a fair group's turns by message key, and is replicated. A key has one only if more of its messages were
// waiting at its last delivery. Nil stands for none.
type turns struct {
	of spill.Tree[uint64, Turn]
	// sum is a checksum of all turns. It is in the group's row, so that the state hash covers them.
	sum uint64
	// unsaved holds the keys whose rows are out of date. cleared is set if all stored rows must be deleted.
	unsaved spill.Set[uint64]
	cleared bool
}

func (k *Keys) ensureTurns() *turns {
	if k.turns == nil {
		k.turns = new(turns)
		k.turns.of.Pool, k.turns.unsaved.Pool = k.g.set.Store.Spill, k.g.set.Store.Spill
	}
	return k.turns
}

func (s *turns) len() int {
	if s == nil {
		return 0
	}
	return s.of.Len()
}

func (s *turns) checksum() uint64 {
	if s == nil {
		return 0
	}
	return s.sum
}

// set replaces the turn of a key, and reports whether it has changed. The zero turn deletes it.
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
	if s == nil {
		return
	}
	s.sum, s.cleared = 0, s.cleared || s.of.Len()+s.unsaved.Len() > 0
	s.of.Clear()
	s.unsaved.Clear()
}

// save adds the changed turns to a checkpoint.
func (s *turns) save(st *store.Store, batch lsm.Batch, topic, group uint64) {
	if s == nil {
		return
	}
	if s.cleared {
		deleteRows(st, batch, store.RowTurn, topic, group)
	}
	for key := range s.unsaved.From(0) {
		if t, ok := s.of.Get(key); ok {
			st.Put(batch, t.appendRow(st.RowBuf[:0]), store.RowTurn, topic, group, key)
		} else {
			_ = batch.Delete(st.Key(store.RowTurn, topic, group, key), nil)
		}
	}
	s.unsaved.Clear()
	s.cleared = false
}

func (s *turns) load(key uint64, row []byte) error {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return store.RowError(store.RowTurn, v)
	}
	s.set(key, Turn{int64(r.UpTo(1 << 61)), r.Uvarint()})
	return r.Err()
}

// AfterTurn returns rank r, moved back if need be so that the message comes after everything that was deliverable at
// its key's last delivery.
func (k *Keys) AfterTurn(key uint64, r Rank) Rank {
	if k.turns == nil {
		return r
	}
	if t, ok := k.turns.of.Get(key); ok && t.At >= r.At {
		r.At, r.Turn = t.At, t.Epoch
	}
	return r
}

const (
	// turnBytes is about the size of a turn in a checkpoint.
	turnBytes = 48
	// A group may have twice as many turns as messages, plus spareTurns.
	spareTurns = 1024
)

// TakeTurn moves a key to the back of the round after a delivery, or forgets its turn if it has no more messages.
//
// A key whose remaining messages expire leaves an unused turn. If there are too many, TakeTurn clears all and reports a
// new round, which changes the rank of every key.
func (k *Keys) TakeTurn(key uint64, more bool) (newRound bool) {
	g, s := k.g, k.ensureTurns()
	var t Turn
	if more {
		t = Turn{At: g.now(), Epoch: g.Leases.epoch}
	}
	if s.set(key, t) {
		n := s.unsaved.Len()
		s.unsaved.Add(key)
		g.grow((s.unsaved.Len() - n) * turnBytes)
	}
	n := s.of.Len() - spareTurns
	if n <= 0 || n <= 2*min(int(g.Topic.Next()-g.Cursors.Nearest())+g.Unacked.Len(), g.set.Store.Config.LookAhead) {
		return false
	}
	s.clear()
	return true
}
