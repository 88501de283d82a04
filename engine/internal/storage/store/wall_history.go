package store

import (
	"encoding/binary"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// wallHistory records the offset of wall time from cluster time, from feature level 3 on. The offset jumps when the leader's date changes,
// and after an outage of the whole cluster, during which cluster time stops. Past events store only cluster time, so dating them needs the
// offset that held then.
//
// It is part of the state row. The slice is replaced, never written to.
type wallHistory []wallStep

// wallStep says that from a cluster time on, wall time was ahead of cluster time by offset milliseconds.
type wallStep struct{ from, offset int64 }

const (
	// wallTolerance is the largest change of the offset between wall time and cluster time, in milliseconds, that is ignored as rounding
	// error.
	wallTolerance = 2
	// WallStepsMax limits the recorded jumps of wall time against cluster time. The smallest step is dropped first, so jitter never
	// displaces an outage.
	WallStepsMax = 256
)

// Distance returns the absolute difference of two times.
func Distance(a, b int64) int64 { return max(a-b, b-a) }

// with returns the history with a jump of the wall clock's offset added, unless that is within the tolerance.
func (h wallHistory) with(s wallStep) wallHistory {
	if len(h) > 0 && Distance(h[len(h)-1].offset, s.offset) <= wallTolerance {
		return h
	}
	h = slices.Clone(h)
	if len(h) == WallStepsMax {
		least := 1
		for i := 2; i < len(h); i++ {
			if Distance(h[i].offset, h[i-1].offset) < Distance(h[least].offset, h[least-1].offset) {
				least = i
			}
		}
		h = slices.Delete(h, least, least+1)
	}
	return append(h, s)
}

// firstReached returns the earliest wall time from wall on that the history has passed through. last is the latest stamp.
func (h wallHistory) firstReached(wall int64, last proto.Stamp) int64 {
	first, end := last.Wall, last.Cluster
	for _, s := range slices.Backward(h) {
		if end+s.offset > wall+proto.DateSkewMax {
			first = min(first, max(s.from+s.offset, wall))
		}
		end = s.from
	}
	return first
}

// capped returns the history with no offset above limit.
func (h wallHistory) capped(limit int64) (out wallHistory) {
	for _, s := range h {
		out = out.with(wallStep{s.from, min(s.offset, limit)})
	}
	return out
}

func (h wallHistory) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(h)))
	for _, s := range h {
		b = codec.AppendVarint(binary.AppendUvarint(b, uint64(s.from)), s.offset)
	}
	return b
}

func parseWallHistory(r *proto.Reader) wallHistory {
	var h wallHistory
	for range r.Count(2) {
		h = append(h, wallStep{from: int64(r.UpTo(1 << 61)), offset: r.Varint()})
	}
	return h
}

// RaiseStamp advances both clocks to an entry's stamp. Neither goes back.
func (s *State) RaiseStamp(to proto.Stamp) {
	// A new offset between the wall and cluster clocks applies only after the previous log entry's timestamp, so that past events keep
	// their wall times.
	from := max(to.Cluster, s.Stamp.Cluster+1)
	s.Stamp = proto.Stamp{Cluster: max(s.Stamp.Cluster, to.Cluster), Wall: max(s.Stamp.Wall, to.Wall)}
	s.NoteWall(from)
}

// NoteWall records the current offset between the clocks as valid from cluster time from.
func (s *State) NoteWall(from int64) {
	if s.Level >= feature.Level3 {
		s.Walls = s.Walls.with(wallStep{from, s.Stamp.Wall - s.Stamp.Cluster})
	}
}

// WallAt converts a cluster time to wall time with the clocks' current offset. Use it for future deadlines: cluster time stops during an
// outage of the whole cluster, which moves them to a later wall time.
func (s *State) WallAt(cluster int64) int64 { return s.Stamp.Wall + cluster - s.Stamp.Cluster }

// WallWhen converts the cluster time of a past event to the wall time at which it happened. A future one gets the last recorded offset.
func (s *State) WallWhen(cluster int64) int64 {
	if len(s.Walls) == 0 {
		return s.WallAt(cluster)
	}
	i := sort.Search(len(s.Walls), func(i int) bool { return s.Walls[i].from > cluster })
	return cluster + s.Walls[max(i-1, 0)].offset
}
