package delay

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
)

// settledDelays holds, by topic and Raft index, the cancelled or rescheduled messages that must not become deliverable at their original
// due time.
type settledDelays map[uint64]map[uint64]*settledEntry

// settledEntry has the positions of those messages in one log entry, and their original due times. Both are sorted sets.
type settledEntry struct {
	positions []uint32
	dues      []int64
}

func (s *settledDelays) add(k MessageRef, due int64) {
	e := (*s)[k.Topic][k.Index]
	if e == nil {
		e = new(settledEntry)
		putByTopic(s, k.Topic, k.Index, e)
	}
	e.positions, e.dues = addSorted(e.positions, k.Pos), addSorted(e.dues, due)
}

func addSorted[T cmp.Ordered](set []T, v T) []T {
	if i, found := slices.BinarySearch(set, v); !found {
		return slices.Insert(set, i, v)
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
