package group

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/lsm"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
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
	Of map[uint64]Turn
	// sum is a checksum of all round-robin positions. It is stored in the group's row, so that the state hash covers them.
	sum uint64
	// unsaved holds the message keys whose rows are out of date. cleared is set if all the stored rows must be deleted.
	unsaved map[uint64]struct{}
	cleared bool
}

// AfterTurn returns rank r, moved back if necessary so that the message comes after everything that was deliverable at its key's last delivery.
func (g *Group) AfterTurn(key uint64, r Rank) Rank {
	if t, ok := g.Turns.Of[key]; ok && t.At >= r.At {
		r.At, r.Turn = t.At, t.Epoch
	}
	return r
}

// set replaces the round-robin position of a message key. The zero turn deletes it.
func (s *turns) set(key uint64, t Turn) {
	old, had := s.Of[key]
	if !had && t == (Turn{}) {
		return
	}
	if s.Of == nil {
		s.Of = make(map[uint64]Turn)
	}
	if s.unsaved == nil {
		s.unsaved = make(map[uint64]struct{})
	}
	s.unsaved[key] = struct{}{}
	if had {
		s.sum -= old.hash(key)
	}
	if t == (Turn{}) {
		delete(s.Of, key)
		return
	}
	s.Of[key] = t
	s.sum += t.hash(key)
}

func (s *turns) clear() {
	if s.Of != nil {
		*s = turns{cleared: true}
	}
}

// encodeTurns puts the changed round-robin positions of a fair group's keys into a checkpoint.
func (gs *Set) encodeTurns(batch lsm.Batch, g *Group) {
	s := &g.Turns
	if s.cleared {
		_ = batch.DeleteRange(gs.Store.Key(store.RowTurn, g.Topic.Inc, g.Inc), gs.Store.Key(store.RowTurn, g.Topic.Inc, g.Inc+1), nil)
	}
	for _, key := range order.SortedKeys(s.unsaved) {
		if t, ok := s.Of[key]; ok {
			gs.Store.Put(batch, t.appendRow(gs.Store.RowBuf[:0]), store.RowTurn, g.Topic.Inc, g.Inc, key)
		} else {
			_ = batch.Delete(gs.Store.Key(store.RowTurn, g.Topic.Inc, g.Inc, key), nil)
		}
	}
	s.unsaved, s.cleared = nil, false
}

// LoadTurns reads the round-robin positions of the message keys in fair groups.
func (gs *Set) LoadTurns() error {
	err := gs.Store.Scan(store.RowTurn, func(rowKey, row []byte) error {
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
	if err != nil {
		return err
	}
	for _, g := range gs.All {
		g.Turns.unsaved = nil
	}
	return nil
}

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
	g.Turns.set(key, t)
	n := len(g.Turns.Of) - spareTurns
	if n <= 0 || n <= 2*min(int(g.Topic.Next()-g.NearestCursor())+g.tracked, gs.Store.Config.LookAhead) {
		return false
	}
	g.Turns.clear()
	return true
}
