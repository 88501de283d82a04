package store

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// dateCorrections records how the date has gone back, from feature level 7. It is part of the state row.
type dateCorrections struct {
	// setBack and reached are the fields of proto.Date.
	setBack, reached int64
	// resets has the cluster time and the new offset of each reset that lowered wall time. The slice is replaced, never written to.
	resets wallHistory
}

func (c *dateCorrections) append(b []byte) []byte {
	return c.resets.append(codec.AppendVarint(binary.AppendUvarint(b, uint64(c.setBack)), c.reached))
}

func parseDateCorrections(r *proto.Reader) dateCorrections {
	return dateCorrections{setBack: int64(r.Uvarint()), reached: r.Varint(), resets: parseWallHistory(r)}
}

// Date returns the state's times.
func (s *State) Date() proto.Date {
	return proto.Date{Cluster: s.Stamp.Cluster, Wall: s.Stamp.Wall, Offset: s.DateOffset, Agreed: s.dateAgreed(),
		SetBack: s.corrections.setBack, Reached: s.corrections.reached}
}

func (s *State) dateAgreed() bool { return s.Level >= feature.Level6 && len(s.Members) > 1 }

// SetDate records the agreed date. After an outage its increase is downtime, except for the part that undoes earlier decreases.
func (s *State) SetDate(c *proto.SetDate) {
	gain := c.Offset - s.DateOffset - s.corrections.setBack
	if c.Outage {
		s.Downtime += max(gain, 0)
	}
	if s.Level >= feature.Level7 {
		s.corrections.setBack = max(-gain, 0)
	}
	s.DateOffset = c.Offset
	if c.Reset {
		s.corrections.setBack = 0
		s.lowerWall()
	}
}

// lowerWall lowers wall time, and the dates of past events, to the agreed date.
func (s *State) lowerWall() {
	agreed := s.Stamp.Cluster + s.DateOffset
	if s.Stamp.Wall <= agreed+proto.DateSkewMax {
		return
	}
	s.corrections.reached = s.Walls.firstReached(agreed, s.Stamp)
	s.corrections.resets = append(slices.Clip(s.corrections.resets), wallStep{s.Stamp.Cluster, s.DateOffset})
	s.Stamp.Wall, s.Walls = agreed, s.Walls.capped(s.DateOffset)
}

// CorrectedWall returns the wall time of a past entry, lowered as the resets since have lowered the date. Unlike the stored wall
// times, the results never decrease along the log.
func (s *State) CorrectedWall(at proto.Stamp) int64 {
	for _, reset := range s.corrections.resets {
		if at.Cluster <= reset.from {
			at.Wall = min(at.Wall, at.Cluster+reset.offset)
		}
	}
	return at.Wall
}

// KeyTime converts a cluster time to key time, in which keys and hash fields expire. Unlike cluster
// time, it includes the cluster's downtime.
func (s *State) KeyTime(cluster int64) int64 { return cluster + s.Downtime }

// KeyWall returns the date with which absolute deadlines are compared at a stamp. Wall time stays ahead
// after the clocks have gone back, which would make every such deadline a past one.
func (s *State) KeyWall(at proto.Stamp) int64 {
	agreed := at.Cluster + s.DateOffset
	if at.Wall > agreed+proto.DateSkewMax && s.dateAgreed() {
		return agreed
	}
	return at.Wall
}
