package delay

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// settledDelays holds, by topic and Raft index, the cancelled or rescheduled messages that must not become deliverable at their original
// due time.
type settledDelays map[uint64]map[uint64]*settledEntry

// settledEntry has the positions of those messages in one log entry, and their original due times. Both are sorted sets.
type settledEntry struct {
	positions []uint32
	dues      []int64
	stored    bool // a checkpoint has written a store.RowSettled for the entry
}

func (e *settledEntry) appendRow(b []byte) []byte {
	b = binary.AppendUvarint(append(b, store.RowVersion), uint64(len(e.positions)))
	for _, pos := range e.positions {
		b = binary.AppendUvarint(b, uint64(pos))
	}
	b = binary.AppendUvarint(b, uint64(len(e.dues)))
	for _, due := range e.dues {
		b = binary.AppendUvarint(b, uint64(due))
	}
	return b
}

func (s *settledDelays) load(key, row []byte) error {
	topic, _ := store.KeyPart(key, 0)
	index, _ := store.KeyPart(key, 1)
	r, e := store.ReadRow(store.RowSettled, row), new(settledEntry)
	for range r.Count(1) {
		e.positions = append(e.positions, uint32(r.UpTo(math.MaxUint32)))
	}
	for range r.Count(1) {
		e.dues = append(e.dues, int64(r.UpTo(1<<61)))
	}
	s.addStored(topic, index, e)
	return r.Err()
}

// addStored adds the messages that a checkpoint has stored for a log entry. It keeps e.
func (s *settledDelays) addStored(topic, index uint64, e *settledEntry) {
	if since := (*s)[topic][index]; since != nil {
		e.positions, e.dues = addSorted(e.positions, since.positions...), addSorted(e.dues, since.dues...)
	}
	e.stored = true
	putByTopic(s, topic, index, e)
}

func (s *settledDelays) add(k MessageRef, due int64) {
	e := (*s)[k.Topic][k.Index]
	if e == nil {
		e = new(settledEntry)
		putByTopic(s, k.Topic, k.Index, e)
	}
	e.positions, e.dues = addSorted(e.positions, k.Pos), addSorted(e.dues, due)
}

func addSorted[T cmp.Ordered](set []T, values ...T) []T {
	for _, v := range values {
		if i, found := slices.BinarySearch(set, v); !found {
			set = slices.Insert(set, i, v)
		}
	}
	return set
}

func (s settledDelays) has(k MessageRef) bool {
	e := s[k.Topic][k.Index]
	return e != nil && e.has(k.Pos)
}

func (e *settledEntry) has(pos uint32) bool {
	_, found := slices.BinarySearch(e.positions, pos)
	return found
}

// without returns the runs of one log entry with the messages in s removed.
func (s settledDelays) without(topic uint64, runs []block.RefRun) []block.RefRun {
	if len(runs) == 0 || s[topic][runs[0].Index] == nil {
		return runs
	}
	e := s[topic][runs[0].Index]
	var pieces []block.RefRun
	left := make([]block.RefRun, 0, max(len(runs)-len(e.positions), 0))
	for _, r := range runs {
		pieces = pieces[:0]
		for pos := r.Pos; pos < r.Pos+r.Count; pos++ {
			if one := r; !e.has(pos) {
				one.Pos, one.Count, one.Bytes = pos, 1, r.Bytes/r.Count
				pieces = block.AddRun(pieces, one)
			}
		}
		if len(pieces) == 1 && pieces[0].Count == r.Count {
			pieces[0] = r // the run lost no message, so keep the original with its exact byte count
		}
		left = append(left, pieces...)
	}
	return left
}
