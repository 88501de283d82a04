package engine

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// turn records the cluster time and epoch of a key's last delivery in a fair group. The key's next message ranks after everything that
// was deliverable at that time. This gives round-robin delivery, with the first round in log order.
type turn struct {
	at    int64
	epoch uint64
}

func (t turn) appendRow(b []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(append(b, store.RowVersion), uint64(t.at)), t.epoch)
}

func (t turn) hash(key uint64) uint64 {
	var buf [32]byte
	return xxhash.Sum64(t.appendRow(binary.LittleEndian.AppendUint64(buf[:0], key)))
}

// turns holds a fair group's turns by key, and is replicated. A key has a turn only if it had more messages waiting at its last
// delivery.
type turns struct {
	of map[uint64]turn
	// sum is the sum of the turns' hashes. It is stored in the group's row, so the state hash covers it.
	sum uint64
	// unsaved holds the keys whose rows are out of date. cleared is set if all the stored rows must be deleted.
	unsaved map[uint64]struct{}
	cleared bool
}

// delay returns a message's rank once its key's turn is taken into account.
func (s *turns) delay(key uint64, r rank) rank {
	if t, ok := s.of[key]; ok && t.at >= r.at {
		r.at, r.turn = t.at, t.epoch
	}
	return r
}

// set replaces the turn of a key. The zero turn deletes it.
func (s *turns) set(key uint64, t turn) {
	old, had := s.of[key]
	if !had && t == (turn{}) {
		return
	}
	if s.of == nil {
		s.of = make(map[uint64]turn)
	}
	if s.unsaved == nil {
		s.unsaved = make(map[uint64]struct{})
	}
	s.unsaved[key] = struct{}{}
	if had {
		s.sum -= old.hash(key)
	}
	if t == (turn{}) {
		delete(s.of, key)
		return
	}
	s.of[key] = t
	s.sum += t.hash(key)
}

func (s *turns) clear() {
	if s.of != nil {
		*s = turns{cleared: true}
	}
}

// spareTurns is the slack in the limit on turns: a group may have twice as many turns as messages, plus spareTurns.
const spareTurns = 1024

// takeTurn moves a key to the back of the round after a delivery.
func (x *keyIndex) takeTurn(key uint64) {
	g := x.g
	if x.reconcileAll(); x.stale {
		x.update()
	}
	var t turn
	for q := x.queues[key]; q != nil && t == (turn{}); q = q.sibling {
		if b, _ := x.firstQueued(q); b != nil || x.firstRetry(q) != noMessage {
			t = turn{x.gs.Stamp.Cluster, g.epoch}
		}
		x.touch(q)
	}
	g.turns.set(key, t)
	// Keys whose remaining messages expire leave their turns behind. Starting a new round frees them.
	if n := len(g.turns.of) - spareTurns; n > 0 && n > 2*min(int(g.topic.Next-g.nearestCursor())+g.live, x.gs.Config.LookAhead) {
		g.turns.clear()
		x.stale = true
	}
}

// encodeTurns puts the changed turns of a group into a checkpoint.
func (gs *groupState) encodeTurns(batch *pebble.Batch, g *group) {
	s := &g.turns
	if s.cleared {
		_ = batch.DeleteRange(gs.Key(store.RowTurn, g.topic.Inc, g.inc), gs.Key(store.RowTurn, g.topic.Inc, g.inc+1), nil)
	}
	for _, key := range order.SortedKeys(s.unsaved) {
		if t, ok := s.of[key]; ok {
			gs.Put(batch, t.appendRow(gs.RowBuf[:0]), store.RowTurn, g.topic.Inc, g.inc, key)
		} else {
			_ = batch.Delete(gs.Key(store.RowTurn, g.topic.Inc, g.inc, key), nil)
		}
	}
	s.unsaved, s.cleared = nil, false
}

// loadTurns reads the turns of fair groups.
func (gs *groupState) loadTurns() error {
	err := gs.Scan(store.RowTurn, func(rowKey, row []byte) error {
		topic, _ := store.KeyPart(rowKey, 0)
		group, _ := store.KeyPart(rowKey, 1)
		key, ok := store.KeyPart(rowKey, 2)
		t := gs.Topics.ByInc[topic]
		if !ok || t == nil || groupsOf(t).byInc[group] == nil {
			return fmt.Errorf("turn of unknown group %d: %w", group, proto.ErrMalformed)
		}
		r := proto.NewReader(row)
		if v := r.Byte(); v != store.RowVersion {
			return store.RowError(store.RowTurn, v)
		}
		groupsOf(t).byInc[group].turns.set(key, turn{int64(r.UpTo(1 << 61)), r.Uvarint()})
		return r.Err()
	})
	if err != nil {
		return err
	}
	for _, g := range gs.groups {
		g.turns.unsaved = nil
	}
	return nil
}

// buildIndexes builds the key indexes of a loaded shard, so that the first receive after a start is not slow.
func buildIndexes(gs *groupState) {
	for _, g := range gs.groups {
		if byKey(&g.settings) {
			indexOf(gs, g)
		}
	}
}
