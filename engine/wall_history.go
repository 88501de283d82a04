package engine

import (
	"encoding/binary"
	"slices"
	"sort"

	"tercet.dev/tercet/internal/codec"
)

// wallHistory records how far wall time was ahead of cluster time, from feature level 3 on. The difference jumps when the whole cluster
// was down, because cluster time stands still meanwhile, and when the leader's date is changed. Past events keep their cluster time only,
// so they need the difference of their own time to keep their date.
//
// It is part of the state row. The slice is replaced, never written to.
type wallHistory []wallStep

// wallStep says that from a cluster time on, wall time was ahead by offset.
type wallStep struct{ from, offset int64 }

const (
	// wallTolerance is the change of the difference, in milliseconds, that is not recorded: both clocks are rounded.
	wallTolerance = 2
	// wallStepsMax bounds the history. The smallest step goes first, so jitter never displaces an outage.
	wallStepsMax = 256
)

func distance(a, b int64) int64 { return max(a-b, b-a) }

// with returns the history with a step added, unless that is within the tolerance.
func (h wallHistory) with(s wallStep) wallHistory {
	if len(h) > 0 && distance(h[len(h)-1].offset, s.offset) <= wallTolerance {
		return h
	}
	h = slices.Clone(h)
	if len(h) == wallStepsMax {
		least := 1
		for i := 2; i < len(h); i++ {
			if distance(h[i].offset, h[i-1].offset) < distance(h[least].offset, h[least-1].offset) {
				least = i
			}
		}
		h = slices.Delete(h, least, least+1)
	}
	return append(h, s)
}

func (h wallHistory) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(h)))
	for _, s := range h {
		b = codec.AppendVarint(binary.AppendUvarint(b, uint64(s.from)), s.offset)
	}
	return b
}

func parseWallHistory(r *reader) wallHistory {
	var h wallHistory
	for range r.Count(2) {
		h = append(h, wallStep{from: int64(r.UpTo(1 << 61)), offset: r.Varint()})
	}
	return h
}

// raiseStamp takes the stamp of an entry; neither clock goes back.
func (s *state) raiseStamp(to Stamp) {
	from := max(to.Cluster, s.stamp.Cluster+1) // what happened at the last stamp keeps its date
	s.stamp = Stamp{Cluster: max(s.stamp.Cluster, to.Cluster), Wall: max(s.stamp.Wall, to.Wall)}
	s.noteWall(from)
}

// noteWall records the present difference of the clocks as valid from a cluster time on.
func (s *state) noteWall(from int64) {
	if s.level >= levelThree {
		s.walls = s.walls.with(wallStep{from, s.stamp.Wall - s.stamp.Cluster})
	}
}

// wallAt converts a cluster time to wall time as the clocks stand now: right for deadlines, which an outage moves.
func (s *state) wallAt(cluster int64) int64 { return s.stamp.Wall + cluster - s.stamp.Cluster }

// wallWhen converts the cluster time of a past event to the wall time at which it happened.
func (s *state) wallWhen(cluster int64) int64 {
	if len(s.walls) == 0 {
		return s.wallAt(cluster)
	}
	i := sort.Search(len(s.walls), func(i int) bool { return s.walls[i].from > cluster })
	return cluster + s.walls[max(i-1, 0)].offset
}
