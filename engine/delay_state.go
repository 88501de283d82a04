package engine

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/codec"
)

// delayState is the StatePart for delayed messages. It tracks reschedules and cancellations since their rows were written.
type delayState struct {
	*store.Store
	Topics *topic.Set
	Groups *group.Set

	// changes holds the rescheduled messages, and moved is a heap of them by due time. settled holds the messages that the next
	// checkpoint removes from the rows; leaving holds those that the running checkpoint is removing, and is read-only.
	changes          delayChanges
	removedChanges   []delayKey
	moved            []movedItem
	settled, leaving settledDelays
	// asked and askedRuns cache the last argument and result of stagedBy.
	asked     topic.StagedEntry
	askedRuns []block.RefRun
	// delayNext is a lower bound on the next due time. It is 0 after loading, until mature computes it.
	delayNext  int64
	staging    []*topic.Topic // the topics that the entry being applied has added delayed messages to
	changesMax int            // limits.DelayedChangesMax, except in tests

	// stagedRowCount is the number of delayed-payload rows at the last count, and stagedDeleted the number deleted since. stagedPurged is
	// set after a range deletion. CheckpointMu guards all three.
	stagedRowCount, stagedDeleted uint64
	stagedPurged                  bool
}

func (dq *delayState) Reset() {
	dq.changes, dq.removedChanges, dq.moved, dq.settled, dq.leaving = delayChanges{}, nil, nil, nil, nil
	dq.asked, dq.askedRuns, dq.delayNext = topic.StagedEntry{}, nil, order.Never
}

func (dq *delayState) Load(scan store.ScanFunc) error {
	dq.delayNext = 0
	return scan(store.RowChange, dq.loadChange)
}

func (dq *delayState) Save(w *store.CheckpointWriter) {
	for _, k := range dq.removedChanges {
		w.Delete(store.RowChange, k.topic, k.index, uint64(k.pos))
	}
	dq.removedChanges = nil
	for _, changes := range dq.changes.of {
		for k, c := range changes { // the keys differ, so their order in the batch does not matter
			if c.dirty {
				c.dirty, c.stored = false, true
				w.Put(c.appendRow(nil), store.RowChange, k.topic, k.index, uint64(k.pos))
			}
		}
	}
	if from, to := w.Previous.Matured, w.State.Matured; to != from {
		_ = w.Batch.DeleteRange(w.Keys.Key(store.RowDue, uint64(from.Due), from.Topic, from.Index), append(w.Keys.Key(store.RowDue, uint64(to.Due), to.Topic, to.Index), 0), nil)
	}
}

// delayKey identifies a delayed message.
type delayKey struct {
	topic, index uint64
	pos          uint32
}

// delayChange records that a delayed message was rescheduled. It is kept until the message matures or is cancelled. Below feature
// level 2 it also records cancellations, and is kept until the cursor has passed the original due time too.
type delayChange struct {
	run       block.RefRun // just this message; run.due is the original due time
	due       int64        // the new due time; never if the message was cancelled or has matured
	cancelled bool

	dirty, stored bool
}

// movedItem is an item in the heap of rescheduled messages.
type movedItem struct {
	due int64
	key delayKey
}

func (a movedItem) before(b movedItem) bool {
	x, y := store.DueKey{Due: a.due, Topic: a.key.topic, Index: a.key.index}, store.DueKey{Due: b.due, Topic: b.key.topic, Index: b.key.index}
	return x.Before(y) || x == y && a.key.pos < b.key.pos
}

// delayChanges holds the change records of all topics, indexed by topic.
type delayChanges struct {
	of map[uint64]map[delayKey]*delayChange
	n  int
}

func (s *delayChanges) find(k delayKey) *delayChange { return s.of[k.topic][k] }

func (s *delayChanges) add(k delayKey, c *delayChange) {
	if s.of == nil {
		s.of = make(map[uint64]map[delayKey]*delayChange)
	}
	if s.of[k.topic] == nil {
		s.of[k.topic] = make(map[delayKey]*delayChange)
	}
	s.of[k.topic][k] = c
	s.n++
}

func (s *delayChanges) remove(k delayKey) {
	delete(s.of[k.topic], k)
	if len(s.of[k.topic]) == 0 {
		delete(s.of, k.topic)
	}
	s.n--
}

// keys returns the keys of all change records, sorted.
func (s *delayChanges) keys() []delayKey {
	keys := make([]delayKey, 0, s.n)
	for _, topic := range order.SortedKeys(s.of) {
		from := len(keys)
		for k := range s.of[topic] {
			keys = append(keys, k)
		}
		slices.SortFunc(keys[from:], func(a, b delayKey) int { return cmp.Or(cmp.Compare(a.index, b.index), cmp.Compare(a.pos, b.pos)) })
	}
	return keys
}

// settledDelays holds, by topic, the delayed messages that must not mature at their original due time. The value is that time.
type settledDelays map[uint64]map[delayKey]int64

func (s *settledDelays) add(k delayKey, due int64) {
	if *s == nil {
		*s = make(settledDelays)
	}
	if (*s)[k.topic] == nil {
		(*s)[k.topic] = make(map[delayKey]int64)
	}
	(*s)[k.topic][k] = due
}

func (s settledDelays) has(k delayKey) bool {
	_, ok := s[k.topic][k]
	return ok
}

// without returns a topic's runs with the messages in s removed.
func (s settledDelays) without(topic uint64, runs []block.RefRun) []block.RefRun {
	if len(s[topic]) == 0 {
		return runs
	}
	var left []block.RefRun
	for _, r := range runs {
		from := len(left)
		for pos := r.Pos; pos < r.Pos+r.Count; pos++ {
			one := r
			one.Pos, one.Count, one.Bytes = pos, 1, r.Bytes/r.Count
			switch k := len(left) - 1; {
			case s.has(delayKey{topic, r.Index, pos}):
			case k >= from && left[k].Follows(&one):
				left[k].Count++
				left[k].AddBytes(one.Bytes)
			default:
				left = append(left, one)
			}
		}
		if len(left) == from+1 && left[from].Count == r.Count {
			left[from] = r // nothing was removed: keep the exact byte count
		}
	}
	return left
}

// runsOf parses a row of delayed messages and filters out those that a checkpoint has yet to remove.
func (dq *delayState) runsOf(kind byte, topic, index uint64, row []byte) ([]block.RefRun, error) {
	runs, err := block.ParseRuns(kind, index, row)
	return dq.leaving.without(topic, dq.settled.without(topic, runs)), err
}

func (dq *delayState) pushMoved(m movedItem) {
	s := append(dq.moved, m)
	for i := len(s) - 1; i > 0; {
		p := (i - 1) / 2
		if !s[i].before(s[p]) {
			break
		}
		s[i], s[p] = s[p], s[i]
		i = p
	}
	dq.moved = s
	dq.delayNext = min(dq.delayNext, m.due)
	if len(dq.moved) > 2*dq.changes.n+64 { // most items are stale, because their messages were rescheduled again: rebuild the heap
		dq.moved = dq.moved[:0]
		for _, changes := range dq.changes.of {
			for k, c := range changes {
				if c.due != order.Never {
					dq.pushMoved(movedItem{c.due, k})
				}
			}
		}
	}
}

func (dq *delayState) popMoved() {
	s := dq.moved
	n := len(s) - 1
	s[0] = s[n]
	s = s[:n]
	for i := 0; ; {
		c := 2*i + 1
		if c >= n {
			break
		}
		if c+1 < n && s[c+1].before(s[c]) {
			c++
		}
		if !s[c].before(s[i]) {
			break
		}
		s[i], s[c] = s[c], s[i]
		i = c
	}
	dq.moved = s
}

// firstMoved returns the rescheduled message that is due first, dropping stale heap items.
func (dq *delayState) firstMoved() (movedItem, *delayChange) {
	for len(dq.moved) > 0 {
		m := dq.moved[0]
		if c := dq.changes.find(m.key); c != nil && c.due == m.due {
			return m, c
		}
		dq.popMoved()
	}
	return movedItem{}, nil
}

func (c *delayChange) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion, proto.Flags(c.cancelled, c.run.Key != 0))
	b = binary.AppendUvarint(b, uint64(c.due))
	for _, v := range []int64{c.run.Cluster, c.run.Wall, c.run.Due, int64(c.run.Retention), int64(c.run.Bytes)} {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return block.AppendRunKeys(binary.AppendUvarint(b, c.run.Dep), []block.RefRun{c.run})
}

func parseChange(k delayKey, row []byte) (*delayChange, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowChange, v)
	}
	f := r.Flags(2)
	c := &delayChange{stored: true, cancelled: f&1 != 0, due: int64(r.UpTo(order.Never))}
	c.run = block.RefRun{Index: k.index, Pos: k.pos, Count: 1, Cluster: int64(r.UpTo(1 << 61)), Wall: int64(r.UpTo(1 << 61)), Due: int64(r.UpTo(1 << 61)),
		Retention: uint32(r.UpTo(math.MaxUint32)), Bytes: uint32(r.UpTo(math.MaxUint32)), Dep: r.Uvarint()}
	if f&2 != 0 {
		c.run.Key = proto.HashedKey(r.Uint64())
	}
	return c, r.Err()
}

func (dq *delayState) loadChange(key, row []byte) error {
	topic, _ := store.KeyPart(key, 0)
	index, _ := store.KeyPart(key, 1)
	pos, ok := store.KeyPart(key, 2)
	if !ok || pos > math.MaxUint32 {
		return proto.ErrMalformed
	}
	k := delayKey{topic, index, uint32(pos)}
	c, err := parseChange(k, row)
	if err != nil {
		return err
	}
	dq.changes.add(k, c)
	if c.due != order.Never {
		dq.pushMoved(movedItem{c.due, k})
	}
	return nil
}

// AppendHash appends the canonical form of the change records for the state hash.
func (dq *delayState) AppendHash(b []byte) []byte {
	keys := dq.changes.keys()
	b = binary.AppendUvarint(b, uint64(len(keys)))
	for _, k := range keys {
		for _, v := range []uint64{k.topic, k.index, uint64(k.pos)} {
			b = binary.AppendUvarint(b, v)
		}
		b = codec.AppendBytes(b, dq.changes.find(k).appendRow(nil))
	}
	return b
}
