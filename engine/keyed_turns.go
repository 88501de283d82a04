package engine

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
)

// turn is the last delivery of a key in a fair group: its cluster time and epoch. The key's next message ranks behind everything that
// was deliverable then, which makes a round robin whose first round is in log order.
type turn struct {
	at    int64
	epoch uint64
}

func (t turn) appendRow(b []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(append(b, rowVersion), uint64(t.at)), t.epoch)
}

func (t turn) hash(key uint64) uint64 {
	var buf [32]byte
	return xxhash.Sum64(t.appendRow(binary.LittleEndian.AppendUint64(buf[:0], key)))
}

// turns are replicated state. Only keys that had more messages waiting at their last delivery have one.
type turns struct {
	of map[uint64]turn
	// sum adds up their hashes. It stands in the group's row, and so in the state hash.
	sum uint64
	// unsaved are the keys whose rows are out of date, and cleared is set if all rows are.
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

// spareTurns is how many turns a group may have beyond twice its messages.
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
			t = turn{x.e.stamp.Cluster, g.epoch}
		}
		x.touch(q)
	}
	g.turns.set(key, t)
	// Keys whose remaining messages expire leave their turns behind. Starting a new round frees them.
	if n := len(g.turns.of) - spareTurns; n > 0 && n > 2*min(int(g.topic.next-g.nearestCursor())+g.live, x.e.o.lookAhead) {
		g.turns.clear()
		x.stale = true
	}
}

// encodeTurns puts the changed turns of a group into a checkpoint.
func (e *Engine) encodeTurns(batch *pebble.Batch, g *group) {
	s := &g.turns
	if s.cleared {
		_ = batch.DeleteRange(e.keys.key(rowTurn, g.topic.inc, g.inc), e.keys.key(rowTurn, g.topic.inc, g.inc+1), nil)
	}
	for _, key := range sortedKeys(s.unsaved) {
		if t, ok := s.of[key]; ok {
			e.put(batch, t.appendRow(e.rowBuf[:0]), rowTurn, g.topic.inc, g.inc, key)
		} else {
			_ = batch.Delete(e.keys.key(rowTurn, g.topic.inc, g.inc, key), nil)
		}
	}
	s.unsaved, s.cleared = nil, false
}

// loadKeyed reads the turns and builds the indexes, so that the first receive after a start does not. Everything else is loaded.
func (e *Engine) loadKeyed() error {
	err := e.scan(rowTurn, func(rowKey, row []byte) error {
		topic, _ := keyPart(rowKey, 0)
		group, _ := keyPart(rowKey, 1)
		key, ok := keyPart(rowKey, 2)
		t := e.byInc[topic]
		if !ok || t == nil || t.byInc[group] == nil {
			return fmt.Errorf("turn of unknown group %d: %w", group, errMalformed)
		}
		r := newReader(row)
		if v := r.Byte(); v != rowVersion {
			return rowError(rowTurn, v)
		}
		t.byInc[group].turns.set(key, turn{int64(r.UpTo(1 << 61)), r.Uvarint()})
		return r.Err()
	})
	if err != nil {
		return err
	}
	for _, g := range e.groups {
		if g.turns.unsaved = nil; byKey(&g.settings) {
			e.keyIndex(g)
		}
	}
	return nil
}
